package vswitch_test

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const broadcast = "ff:ff:ff:ff:ff:ff"

func isLoopProbe(frame []byte) bool { return bytes.Contains(frame, []byte("loop probe")) }

// copies lets a second pass and returns how often each host has delivered frame.
func copies(frame []byte, hosts ...*host) (counts []int) {
	time.Sleep(time.Second)
	synctest.Wait()
	for _, h := range hosts {
		n := 0
		for range len(h.port.Written()) {
			if bytes.Equal(<-h.port.Written(), frame) {
				n++
			}
		}
		counts = append(counts, n)
	}
	return counts
}

// loop feeds the frames that one host delivers into the port of another host, after a delay.
func loop(t *testing.T, from, to *host, delay time.Duration, passes func([]byte) bool) {
	go func() {
		for {
			select {
			case frame := <-from.port.Written():
				if passes(frame) {
					time.AfterFunc(delay, func() { _ = to.port.Inject(frame) })
				}
			case <-t.Context().Done():
				return
			}
		}
	}()
}

func TestMoveKeepsTheFirstFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := snoopingLine(t, false)
		announcement := ethernet(broadcast, macA) // identical at both hosts, like a gratuitous ARP
		for range 3 {
			for _, h := range []*host{a, c} {
				require.NoError(t, h.port.Inject(announcement))
				time.Sleep(150 * time.Millisecond)
				for _, observer := range []*host{a, b, c} {
					require.Equal(t, h.name, where(observer.sw.Forwarder(), mac(macA)))
				}
			}
		}
		require.Equal(t, []int{3, 6, 3}, copies(announcement, a, b, c))
	})
}

func TestEchoIsNotAMove(t *testing.T) {
	labtest.Heavy(t)
	plain := ethernet(broadcast, macA)
	tagged := slices.Insert(slices.Clone(plain), 12, 0x81, 0, 0, 7)
	all := func([]byte) bool { return true }
	for name, tc := range map[string]struct {
		frame     []byte
		crossHost bool
		delay     time.Duration
		passes    func([]byte) bool
		copiesAtA int
	}{
		"hairpin":              {frame: plain, passes: all},
		"one VLAN":             {frame: tagged, passes: func(f []byte) bool { return f[12] == 0x81 }},
		"through another host": {frame: plain, crossHost: true, delay: time.Millisecond, passes: all},
		"slower than a probe":  {frame: plain, crossHost: true, delay: 300 * time.Millisecond, passes: all, copiesAtA: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b, c := snoopingLine(t, false)
				if tc.crossHost {
					loop(t, b, c, tc.delay, tc.passes)
					loop(t, c, b, tc.delay, tc.passes)
				} else {
					loop(t, c, c, tc.delay, tc.passes)
				}
				require.NoError(t, a.port.Inject(tc.frame))
				time.Sleep(5 * time.Second)
				require.LessOrEqual(t, copies(tc.frame, a)[0], 2*tc.copiesAtA)
				if tc.copiesAtA == 0 {
					require.Equal(t, peerA, where(b.sw.Forwarder(), mac(macA)))
				}
				require.Zero(t, copies(tc.frame, a)[0], "the frame must not keep circulating")
				require.NotEqual(t, peerC, where(c.sw.Forwarder(), mac(macA)))
			})
		})
	}
}

func TestLoopThatFiltersProbesEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := snoopingLine(t, false)
		frame := ethernet(broadcast, macA)
		only := func(f []byte) bool { return bytes.Equal(f, frame) }
		loop(t, b, b, 0, only)
		loop(t, c, c, 70*time.Millisecond, only)
		require.NoError(t, a.port.Inject(frame))
		time.Sleep(5 * time.Second)
		require.LessOrEqual(t, copies(frame, a)[0], 40)
		require.Zero(t, copies(frame, a)[0])
	})
}

func TestNewAddressesAreLimitedPerPeer(t *testing.T) {
	invented := func(i int) overlay.MAC { return overlay.MAC{6, 0, 0, byte(i >> 16), byte(i >> 8), byte(i)} }
	for name, send := range map[string]func(*vswitch.Forwarder, time.Time, overlay.MAC) vswitch.Decision{
		"local": func(f *vswitch.Forwarder, at time.Time, src overlay.MAC) vswitch.Decision {
			return f.Captured(at, group, src)
		},
		"remote": func(f *vswitch.Forwarder, at time.Time, src overlay.MAC) vswitch.Decision {
			return f.Received(at, peerB, peerA, group, src)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f, passed := known(), 0
			for i := range 100_000 {
				if send(f, now, invented(i)).Drop == vswitch.DropNone {
					passed++
				}
			}
			require.InDelta(t, 4096, passed, 2)
			require.Len(t, f.MACs(), passed+3)
			require.Equal(t, vswitch.DropSourceLimit, send(f, now, unknown).Drop)
			require.Equal(t, vswitch.DropNone, send(f, now, invented(0)).Drop, "known stations are not affected")
			require.Equal(t, vswitch.DropNone, f.Received(now, peerC, peerA, group, invented(1<<20)).Drop, "nor are other peers")
			require.Equal(t, vswitch.DropNone, send(f, now.Add(time.Second), unknown).Drop)
		})
	}
}

func TestBPDUsReachOnlyPeersThatSendThem(t *testing.T) {
	sw := newSwitch(t, nil, &stub{name: "x"})
	f, bpdu := sw.Forwarder(), mac("01:80:c2:00:00:00")
	f.SetRoutes(starRoutes())
	link(t, sw, peerB, "x")
	require.Equal(t, vswitch.DropSpanning, f.Captured(now, bpdu, station).Drop)

	features := map[string]string{vswitch.FeatureKey: "x", vswitch.BPDUFeatureKey: "1"}
	b, err := sw.Prepare(overlay.Params{Self: peerA, Remote: peerC, Features: features}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(t, err)
	b.Confirm()
	require.Equal(t, []peer.Name{peerC}, f.Captured(now, bpdu, station).Flood)
	relayed := f.Received(now, peerC, peerA, bpdu, distant)
	require.True(t, relayed.Local)
	require.Empty(t, relayed.Flood)
}

func TestNoSnooping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		announced := make(chan vswitch.Memberships, 8)
		sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
			Self: peerA, Overlays: []overlay.Overlay{&stub{name: "x"}}, NoSnooping: true,
			Announce: func(m vswitch.Memberships) { announced <- m },
		})
		require.NoError(t, err)
		f, g := sw.Forwarder(), mac(linuxGroup)
		f.SetRoutes(starRoutes())
		run(t, sw)
		require.True(t, (<-announced)[peerA].All)

		const previousRun = 1 << 60
		f.SetMemberships(vswitch.Memberships{peerA: {Version: previousRun}, peerB: {Groups: []overlay.MAC{g}}, peerC: {}, peerD: {}})
		correction := (<-announced)[peerA]
		require.True(t, correction.All)
		require.Greater(t, correction.Version, uint64(previousRun))
		time.Sleep(time.Minute)
		require.Empty(t, announced)
		require.Equal(t, []peer.Name{peerB, peerC}, f.Outbound(g).Flood)
	})
}

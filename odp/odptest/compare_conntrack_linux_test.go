package odptest_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// This file adds connection tracking to TestSameAsLinux. A packet ends with a recirculation that
// matches no flow, so its upcall shows all conntrack keys.

const (
	episodesPerSeed   = 12
	packetsPerEpisode = 30

	// Both sides run on the real clock. A slow machine must not take an episode to the moments at
	// which a UDP connection becomes a stream (2 s) or a reset connection expires (10 s), because the
	// two sides would pass them at slightly different times.
	timeoutsComparable = 1500 * time.Millisecond
	statesComparable   = 8 * time.Second
)

// A tracker is a datapath whose local port sends upcalls to the test.
type tracker struct {
	side
	dp      odp.Index
	upcalls *odp.UpcallReader
}

func newTracker(t *testing.T, s side) tracker {
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Minute) // a lost upcall must not hang the test
	t.Cleanup(cancel)
	s.ctx = ctx

	upcalls, err := s.OpenUpcalls(odp.UpcallConfig{Batch: 1})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, upcalls.Close()) })

	dp, err := s.CreateDatapath(s.ctx, odp.DatapathSpec{Name: "dp0", UpcallPID: upcalls.PID()})
	require.NoError(t, err)
	return tracker{s, dp.Index, upcalls}
}

var fromLocalPort = odptest.Key(odp.InPort(odp.LocalPort))

func (r tracker) execute(frame []byte, key odp.KeyData, actions ...odp.Action) error {
	return r.Execute(r.ctx, r.dp, odp.Execute{Packet: frame, Key: key, Actions: actions})
}

// drain describes the queued upcalls, and returns the key of the last upcall.
func (r tracker) drain(t *testing.T) (lines []string, last odp.KeyData) {
	// Both kernels queue an upcall before they answer the request, so a marker arrives after all others.
	require.NoError(t, r.execute(plainFrame, fromLocalPort, odp.Recirc(9)))

	for ups := make([]odp.Upcall, 1); ; {
		_, err := r.upcalls.Read(r.ctx, ups)
		require.NoError(t, err)
		if bytes.Equal(ups[0].Packet, plainFrame) {
			return lines, last
		}

		last = slices.Clone(ups[0].Key)
		lines = append(lines, fmt.Sprintf("%s, %d bytes", conntrackKeys(t, last), len(ups[0].Packet)))
	}
}

// clearKeepsInvalid reports whether CTClear has no effect on an invalid packet, as in Linux 5.10.
func (r tracker) clearKeepsInvalid(t *testing.T) bool {
	require.NoError(t, r.execute(path4.tcp("SF", 0, 0), fromLocalPort, odp.CT{}, odp.CTClear{}, odp.Recirc(2)))
	_, key := r.drain(t)
	state, _ := key.CTState()
	return state != 0
}

// conntrackKeys describes the conntrack keys that are not zero.
func conntrackKeys(t testing.TB, data odp.KeyData) string {
	keys, err := data.Keys()
	require.NoError(t, err)

	var parts []string
	for _, key := range keys {
		switch key.(type) {
		case odp.CTState, odp.CTZone, odp.CTMark, odp.CTLabels, odp.CTTupleIPv4, odp.CTTupleIPv6:
			if !slices.Contains([]odp.Key{odp.CTState(0), odp.CTZone(0), odp.CTMark(0), odp.CTLabels{}}, key) {
				parts = append(parts, key.String())
			}
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, ",")
}

// A linuxTable is Linux's conntrack table in the network namespace of the test.
type linuxTable struct{ *netlink.Handle }

func openLinuxTable(t *testing.T) linuxTable {
	h, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
	require.NoError(t, err)
	t.Cleanup(func() { h.Close() })
	return linuxTable{h}
}

// timeouts returns the remaining lifetimes of the connections, rounded down to seconds.
func (l linuxTable) timeouts(t *testing.T) (list []time.Duration) {
	flows, err := l.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
	require.NoError(t, err)

	for _, f := range flows {
		list = append(list, time.Duration(f.TimeOut)*time.Second)
	}
	return list
}

// sameTimeouts reports whether two lists hold the same timeouts. The tolerance covers the rounding and
// the time that an episode takes, and is far less than the difference between any two timeouts.
func sameTimeouts(linux, fake []time.Duration) bool {
	slices.Sort(linux)
	slices.Sort(fake)
	return slices.EqualFunc(linux, fake, func(a, b time.Duration) bool { return (a - b).Abs() < 5*time.Second })
}

func testConntrackAsInLinux(t *testing.T) {
	outcomes := map[string]int{}
	for _, seed := range labtest.Seeds(t, 6, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			_, s, _ := openSides(t)
			linux, table := newTracker(t, s), openLinuxTable(t)
			oldClear := linux.clearKeepsInvalid(t)
			for i := range uint64(episodesPerSeed) {
				// Each episode has its own generator, so an episode that ends early does not change the next.
				e := episode{generator: generator{rand.New(rand.NewPCG(seed, i))}, linux: linux, table: table, oldClear: oldClear}
				e.run(t, outcomes)
			}
		})
	}

	t.Log(outcomes)
	require.LessOrEqual(t, outcomes[skipped], outcomes[accepted]/2, "too many packets are not compared")
}

// An episode sends the packets of two conversations through conntrack tables that start empty.
type episode struct {
	generator
	linux, fake tracker
	table       linuxTable
	oldClear    bool // see clearKeepsInvalid
	kernel      *odptest.Kernel
	start       time.Time
	history     []string // the packets, and Linux's upcalls
}

func (e *episode) run(t *testing.T, outcomes map[string]int) {
	require.NoError(t, e.table.ConntrackTableFlush(netlink.ConntrackTable))
	e.kernel = odptest.New()
	c, err := odp.Open(t.Context(), odp.Config{Dial: e.kernel.Dial})
	require.NoError(t, err)
	defer c.Close()
	e.fake = newTracker(t, side{Conn: c, ctx: t.Context()})

	ipv6, zone := e.oneIn(2), pick[uint16](e.generator, 0, 7)
	first, second := e.conversation(ipv6), e.conversation(ipv6)
	e.start = time.Now()

	for range packetsPerEpisode {
		frame, text := mostly(e.generator, first, second).packet()
		actions := append(e.trackingActions(zone, ipv6), odp.Recirc(2))
		if e.oldClear {
			actions = slices.DeleteFunc(actions, func(a odp.Action) bool { return a == odp.CTClear{} })
		}

		// The fake goes first, because Linux must not see a packet that the fake cannot track.
		before := e.kernel.Connections()
		if err := inject(t, e.kernel, e.fake, frame, actions); err != nil {
			require.ErrorContains(t, err, "is not supported")
			outcomes[skipped]++
			if e.kernel.Connections() != before {
				return // an earlier action has taken effect in the fake only
			}
			e.fake.drain(t)
			continue
		}
		require.NoError(t, e.linux.execute(frame, fromLocalPort, actions...))
		linuxKey, fakeKey, ok := e.compare(t, fmt.Sprint(text, ": ", actions))
		if !ok {
			return
		}
		outcomes[accepted]++

		// An upcall handler may send the packet back, with the key that it has received.
		if e.oneIn(8) {
			commit := odp.CT{Zone: zone, Commit: true, ForceCommit: e.oneIn(8), Mark: 0x100, MarkMask: 0x100}
			require.NoError(t, e.fake.execute(frame, fakeKey, commit, odp.Recirc(3)))
			if e.kernel.Incomplete() {
				outcomes[skipped]++
				return
			}
			require.NoError(t, e.linux.execute(frame, linuxKey, commit, odp.Recirc(3)))
			if _, _, ok := e.compare(t, fmt.Sprint("executed again: ", commit)); !ok {
				return
			}
		}
	}
}

// compare checks the upcalls and the timeouts after a packet, and returns the keys of the last upcalls.
// It reports whether the episode may continue.
func (e *episode) compare(t *testing.T, packet string) (linuxKey, fakeKey odp.KeyData, ok bool) {
	want, linuxKey := e.linux.drain(t)
	got, fakeKey := e.fake.drain(t)
	wantTimeouts, gotTimeouts := e.table.timeouts(t), e.kernel.Timeouts()
	e.history = append(e.history, packet+"\n\t"+strings.Join(want, "\n\t"))

	switch elapsed := time.Since(e.start); {
	case elapsed > statesComparable:
		return nil, nil, false
	case !slices.Equal(want, got):
		t.Fatalf("Linux:\n%s\nfake:\n\t%s", strings.Join(e.history, "\n"), strings.Join(got, "\n\t"))
	case elapsed < timeoutsComparable && !sameTimeouts(wantTimeouts, gotTimeouts):
		t.Fatalf("%s\ntimeouts in Linux: %v\nin the fake: %v", strings.Join(e.history, "\n"), wantTimeouts, gotTimeouts)
	}
	return linuxKey, fakeKey, true
}

// inject passes a frame to the fake through a flow with the given actions.
func inject(t *testing.T, kernel *odptest.Kernel, fake tracker, frame []byte, actions []odp.Action) error {
	match := odp.Match{odp.Exact(odp.EtherType(frame[12])<<8 | odp.EtherType(frame[13]))}
	if frame[12] == 0x81 {
		inner := odp.Match{odp.Exact(odp.EtherType(frame[16])<<8 | odp.EtherType(frame[17]))}
		match = append(match, odp.Exact(odp.Tag(5, 0)), odp.Inside(inner))
	}
	match = append(match, odp.Exact(odp.RecircID(0)))
	require.NoError(t, fake.PutFlow(fake.ctx, fake.dp, odp.Flow{Match: match, Actions: actions}))

	_, err := kernel.Inject("dp0", frame)
	return err
}

// TestZoneLimitAsInLinux fills a zone on both sides. Linux counts a refused or closed connection for a
// moment longer, so the random comparison cannot include limits.
func TestZoneLimitAsInLinux(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ConntrackZones) {
		return
	}
	_, linux, fake := openSides(t)
	for _, s := range []side{linux, fake} {
		r := newTracker(t, s)
		commit := odp.CT{Zone: 1, Commit: true}
		client := func(port int) path { return newPath(fmt.Sprint("192.0.2.1:", port), "192.0.2.2:80") }
		send := func(frame []byte) error { return r.execute(frame, fromLocalPort, commit) }
		awaitCount := func(want uint32) {
			for start := time.Now(); ; time.Sleep(10 * time.Millisecond) {
				limits, err := r.ZoneLimits(r.ctx, 1)
				require.NoError(t, err)
				if limits[0].Count == want {
					return
				}
				require.Less(t, time.Since(start), 30*time.Second, "the count is %d, not %d", limits[0].Count, want)
			}
		}

		// A connection that is older than the limit does not count.
		require.NoError(t, send(client(1).tcp("S", 0, 0)))
		require.NoError(t, r.SetZoneLimits(r.ctx, odp.ZoneLimit{Zone: 1, Limit: 2}))
		require.NoError(t, send(client(2).tcp("S", 0, 0)))
		require.NoError(t, send(client(3).tcp("S", 0, 0)))
		awaitCount(2)

		// The refusal ends the actions around a clone, but not the actions around a recirculation.
		refused := client(4).tcp("S", 0, 0)
		require.ErrorIs(t, send(refused), unix.ENOMEM)
		require.ErrorIs(t, r.execute(refused, fromLocalPort, odp.Clone{commit}, odp.Recirc(2)), unix.ENOMEM)
		require.NoError(t, r.CreateFlow(r.ctx, r.dp, parseFlow("recirc_id(1),eth_type(0x0800)", "ct(commit,zone=1),recirc(2)")))
		require.NoError(t, r.execute(refused, fromLocalPort, odp.Recirc(1), odp.Recirc(3)))
		upcalls, _ := r.drain(t)
		require.Equal(t, []string{", 60 bytes"}, upcalls)

		// Existing connections continue, and a closed connection makes room.
		require.NoError(t, send(client(2).back().tcp("SA", 0, 1)))
		require.NoError(t, send(client(2).tcp("R", 1, 0)))
		awaitCount(1)
		require.NoError(t, send(refused))
	}
}

// TestUDPStreamAsInLinux checks the longer timeout of a UDP connection that stays in use.
func TestUDPStreamAsInLinux(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	kernel, linux, fake := openSides(t)
	trackers := []tracker{newTracker(t, linux), newTracker(t, fake)}
	send := func(p path) {
		for _, r := range trackers {
			require.NoError(t, r.execute(p.udp(), fromLocalPort, odp.CT{Commit: true}))
		}
	}

	answered, unanswered := newPath("192.0.2.1:1", "192.0.2.2:53"), newPath("192.0.2.1:2", "192.0.2.2:53")
	send(answered)
	send(answered.back())
	send(unanswered)
	time.Sleep(2100 * time.Millisecond) // Linux has no simulated clock
	send(answered)
	send(unanswered)

	for _, timeouts := range [][]time.Duration{openLinuxTable(t).timeouts(t), kernel.Timeouts()} {
		require.Len(t, timeouts, 2)
		require.InDelta(t, 105, slices.Max(timeouts).Seconds(), 15)
		require.LessOrEqual(t, slices.Min(timeouts), 30*time.Second)
	}
}

package bridged

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/checksum"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	pathToB = Path{testbed.SelfAddr, testbed.AddrB, 6784}
	toB     = Offload{Path: pathToB, VNI: translate.NewVNI(testbed.ID(testbed.Self), testbed.ID(testbed.NameB)), Peer: testbed.NameB}
)

// bench is a Driver without a kernel, and a planner with a simulated clock.
type bench struct {
	*Driver
	t         *testing.T
	f         *overlay.Forwarder
	sw        *overlay.Switch
	planner   *planner
	now       time.Time
	tunnel    *fakeLink // to B, of the latest connection
	sleeve    *fakeLink
	delivered []overlay.Frame

	fastFailover bool // for later connections to B
}

// fakeLink is an overlay and its only link. It runs no protocol.
type fakeLink struct {
	name   string
	params overlay.Params
}

func (l *fakeLink) Name() string                                   { return l.name }
func (l *fakeLink) Prepare(p overlay.Params) (overlay.Link, error) { l.params = p; return l, nil }
func (l *fakeLink) Confirm()                                       {}
func (l *fakeLink) Close()                                         {}
func (l *fakeLink) Probe()                                         {}
func (l *fakeLink) Send([]overlay.Frame)                           {}
func (l *fakeLink) Control(byte, []byte)                           {}
func (l *fakeLink) Status() overlay.LinkStatus                     { return overlay.LinkStatus{} }
func (l *fakeLink) report(kind overlay.EventKind)                  { l.params.Report(overlay.Event{Kind: kind}) }

type fakeTunnel struct {
	*fakeLink
	b      *bench
	tunnel *translate.Tunnel
}

func (o fakeTunnel) Prepare(p overlay.Params) (overlay.Link, error) {
	o.params = p
	o.tunnel = &translate.Tunnel{
		Owner: &o.b.translator.Tunnels, Remote: p.Remote, ConnUID: p.ConnUID, UDP: pathToB.Port,
		Outer:   translate.Outer{Src: p.Local.Addr(), Dst: p.RemoteAddr.Addr()},
		Deliver: func(frames []overlay.Frame) { o.b.delivered = append(o.b.delivered[:0], frames...) },
	}
	return o, nil
}

func (o fakeTunnel) Tunnel() *translate.Tunnel   { return o.tunnel }
func (o fakeTunnel) Carries(_, _ peer.Name) bool { return true }
func (o fakeTunnel) Confirm()                    { o.b.translator.Tunnels.Add(o.tunnel) }
func (o fakeTunnel) Close()                      { o.b.translator.Tunnels.Remove(o.tunnel) }

func newBench(t *testing.T) *bench {
	b := &bench{t: t, f: overlay.NewForwarder(testbed.Self), now: testbed.Epoch, tunnel: &fakeLink{name: "fastdp2"}, sleeve: &fakeLink{name: "sleeve2"}}
	b.Driver = New(Config{Forwarder: b.f, MTU: 1376, Log: slog.New(slog.DiscardHandler), ConnUID: func([]byte) (uint64, bool) { return 0, false }})
	b.publish(Snapshot{Receivers: map[uint16]int{pathToB.Port: 7}})
	b.planner = newPlanner(b.translator, time.Minute, 2)
	var err error
	b.sw, err = overlay.NewSwitch(overlay.SwitchConfig{
		Self: testbed.Self, Forwarder: b.f, Overlays: []overlay.Overlay{fakeTunnel{fakeLink: b.tunnel, b: b}, b.sleeve},
	})
	require.NoError(t, err)
	return b
}

// connect connects to B at an address. Its links are not established yet.
func (b *bench) connect(at netip.Addr, overlays string) *overlay.Bundle {
	bundle, err := b.sw.Prepare(overlay.Params{
		Self: testbed.Self, Remote: testbed.NameB, ConnUID: 1, Outbound: true, Features: map[string]string{overlay.FeatureKey: overlays},
		Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(at), FastFailover: b.fastFailover,
	}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(b.t, err)
	b.t.Cleanup(bundle.Close)
	bundle.Confirm()
	b.f.SetRoutes(testbed.Routes())
	return bundle
}

// connectRelay connects to C over a link that works, and returns the parameters of that link.
func (b *bench) connectRelay() overlay.Params {
	toB := b.sleeve.params
	bundle, err := b.sw.Prepare(overlay.Params{
		Self: testbed.Self, Remote: testbed.NameC, ConnUID: 2, Features: map[string]string{overlay.FeatureKey: "sleeve2"},
		FastFailover: b.fastFailover,
	}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(b.t, err)
	b.t.Cleanup(bundle.Close)
	bundle.Confirm()
	b.sleeve.report(overlay.Established)

	toC := b.sleeve.params
	b.sleeve.params = toB
	return toC
}

// established returns a bench whose kernel has the offload to B.
func established(t *testing.T) (*bench, *overlay.Bundle) {
	b := newBench(t)
	bundle := b.connect(testbed.AddrB, "fastdp2 sleeve2")
	b.f.LearnRemote(b.now, testbed.AtB, testbed.NameB)
	b.sleeve.report(overlay.Established)
	require.False(t, b.offloaded(0), "the tunnel has not worked yet")
	b.translator.Tunnels.Connection(1).Established.Store(true)
	b.tunnel.report(overlay.Established)
	require.True(t, b.offloaded(0))
	return b, bundle
}

// offloaded advances the clock, and reports whether the plan has the offload to B.
func (b *bench) offloaded(after time.Duration) bool {
	b.now = b.now.Add(after)
	want, _ := b.planner.plan(b.now)
	o, ok := want.remote[testbed.AtB]
	return ok && o.Path == toB.Path && o.VNI == toB.VNI && want.paths[pathToB]
}

// route sets the next hop to B. Zero makes B unreachable.
func (b *bench) route(hop peer.Name) {
	r := testbed.Routes()
	if r.Hops[testbed.NameB] = hop; hop == 0 {
		delete(r.Hops, testbed.NameB)
		delete(r.IDs, testbed.NameB)
	}
	b.f.SetRoutes(r)
}

func TestOnlyDirectUnicastIsOffloaded(t *testing.T) {
	b, _ := established(t)
	b.f.LearnRemote(b.now, testbed.AtC, testbed.NameC) // has no tunnel
	b.f.LearnRemote(b.now, testbed.AtD, testbed.NameD) // behind B
	b.f.LearnRemote(b.now, testbed.Novel, testbed.NameB)
	b.planner.learnLocal(reading{
		local:    map[overlay.MAC]int{testbed.Here1: 5, testbed.AtB: 6}, // the bridge alone does not move an address
		reserved: map[overlay.MAC]bool{testbed.Novel: true},
	}, b.now.Add(time.Minute))
	want, _ := b.planner.plan(b.now)
	require.Equal(t, map[overlay.MAC]Offload{testbed.AtB: toB}, want.remote)
	require.Equal(t, map[overlay.MAC]int{testbed.Here1: 5}, want.local)

	for i := range byte(5) {
		b.f.LearnRemote(b.now, overlay.MAC{2, 9, i}, testbed.NameB)
	}
	want, _ = b.planner.plan(b.now)
	require.Len(t, want.remote, 2, "the limit")
}

func TestOffloadEnds(t *testing.T) {
	for name, change := range map[string]func(*bench, *overlay.Bundle){
		"sleeve takes over": func(b *bench, _ *overlay.Bundle) { b.tunnel.report(overlay.OnHold) },
		"the path fails":    func(b *bench, _ *overlay.Bundle) { b.route(testbed.NameC) },
		"moved away":        func(b *bench, _ *overlay.Bundle) { b.f.LearnRemote(b.now, testbed.AtB, testbed.NameC) },
		"moved here":        func(b *bench, _ *overlay.Bundle) { b.f.LearnLocal(b.now.Add(time.Minute), testbed.AtB) },
		"back without tunnels": func(b *bench, c *overlay.Bundle) {
			c.Close()
			b.connect(testbed.AddrB, "sleeve2")
		},
		"back at another address": func(b *bench, c *overlay.Bundle) {
			c.Close()
			b.connect(testbed.AddrB.Next(), "fastdp2 sleeve2")
		},
		"back with another short ID": func(b *bench, c *overlay.Bundle) {
			c.Close()
			b.connect(testbed.AddrB, "fastdp2 sleeve2")
			r := testbed.Routes()
			r.IDs[testbed.NameB] = 99
			b.f.SetRoutes(r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			b, bundle := established(t)
			change(b, bundle)
			require.False(t, b.offloaded(0))
		})
	}
}

func TestOffloadOutlivesRemoteDaemon(t *testing.T) {
	b, bundle := established(t)
	bundle.Close()
	b.route(testbed.NameC) // C has not noticed yet
	require.True(t, b.offloaded(0))
	b.route(0)
	b.f.ForgetPeer(testbed.NameB)
	require.True(t, b.offloaded(30*time.Second))

	b.route(testbed.NameC) // B is back, and connects to C first
	b.f.LearnRemote(b.now, testbed.AtB, testbed.NameB)
	require.True(t, b.offloaded(time.Second))
	bundle = b.connect(testbed.AddrB, "fastdp2 sleeve2")
	require.True(t, b.offloaded(time.Second))
	b.sleeve.report(overlay.Established)
	require.True(t, b.offloaded(time.Second), "while the tunnel is set up")

	bundle.Close()
	b.route(0)
	require.False(t, b.offloaded(30*time.Second), "after the hold time")
	want, _ := b.planner.plan(b.now.Add(2 * time.Minute))
	require.Empty(t, want.paths)
}

func TestRelayTakesOverFromEndedConnection(t *testing.T) {
	b, bundle := established(t)
	bundle.Close()
	b.route(testbed.NameC)
	_, settling := b.planner.plan(b.now)
	require.True(t, settling)
	require.False(t, b.offloaded(translate.SettleTime))
}

func TestDeadRelayDoesNotTakeOver(t *testing.T) {
	b, bundle := established(t)
	b.fastFailover = true
	relay := b.connectRelay()
	bundle.Close()
	b.route(testbed.NameC)
	relay.Report(overlay.Event{Kind: overlay.OnHold})
	require.True(t, b.offloaded(0))
	require.True(t, b.offloaded(2*translate.SettleTime))
}

// The peer crashes twice, and no sweep comes between its return and the second crash.
func TestEachOutageHasTheWholeHoldTime(t *testing.T) {
	b, bundle := established(t)
	for range 2 {
		bundle.Close()
		b.route(0)
		b.f.ForgetPeer(testbed.NameB)
		require.True(t, b.offloaded(0))
		require.True(t, b.offloaded(50*time.Second))

		bundle = b.connect(testbed.AddrB, "fastdp2 sleeve2")
		b.translator.Tunnels.Connection(1).Established.Store(true)
		b.tunnel.report(overlay.Established)
		require.True(t, b.offloaded(0))
	}
}

func TestMistakenRelay(t *testing.T) {
	b, bundle := established(t)
	b.route(testbed.NameC)
	require.False(t, b.offloaded(0))
	bundle.Close()
	b.route(0)
	require.True(t, b.offloaded(time.Second))
}

// The routes lead around a link that works, because its connection is being replaced, or because the
// daemon at the other end has stopped and the link has not closed yet.
func TestRoutesChangeBeforeLinkCloses(t *testing.T) {
	bypassed := func(t *testing.T) (*bench, *overlay.Bundle) {
		b, bundle := established(t)
		b.connectRelay()
		b.route(testbed.NameC)
		require.True(t, b.offloaded(0), "a relay would lose the frames if the other daemon crashed")
		return b, bundle
	}
	t.Run("the link stays open", func(t *testing.T) {
		b, _ := bypassed(t)
		require.False(t, b.offloaded(translate.SettleTime), "the other end holds the link down")
	})
	t.Run("the tunnel is unresponsive", func(t *testing.T) {
		b, _ := bypassed(t)
		b.translator.Tunnels.Connection(1).Silent.Store(true)
		b.translator.SetEchoAnswers(map[overlay.MAC]translate.EchoAnswer{translate.EchoMAC(testbed.NameB): {}})
		require.True(t, b.offloaded(0), "the peer's kernel still answers")

		b.translator.SetEchoAnswers(nil)
		require.False(t, b.offloaded(0))
	})
	t.Run("the link closes", func(t *testing.T) {
		b, bundle := bypassed(t)
		bundle.Close()
		require.True(t, b.offloaded(time.Millisecond))
		require.False(t, b.offloaded(translate.SettleTime), "the relay has kept its route")
		b.route(0)
		require.False(t, b.offloaded(time.Second))
		b.route(testbed.NameC)
		require.False(t, b.offloaded(time.Second), "the relay has found the peer again")
	})
	t.Run("the path had failed", func(t *testing.T) {
		b, bundle := bypassed(t)
		b.tunnel.report(overlay.OnHold)
		require.False(t, b.offloaded(0))
		bundle.Close()
		require.False(t, b.offloaded(time.Millisecond))
	})
	t.Run("this daemon stops too", func(t *testing.T) {
		b, _ := bypassed(t)
		b.tunnel.report(overlay.OnHold)
		require.False(t, b.offloaded(0))

		require.Equal(t, toB, b.planner.final(b.now.Add(time.Second)).remote[testbed.AtB])
		require.Empty(t, b.planner.final(b.now.Add(translate.SettleTime)).remote)
		b.planner.learnLocal(reading{reserved: map[overlay.MAC]bool{testbed.AtB: true}}, b.now)
		require.Empty(t, b.planner.final(b.now).remote, "another program has claimed the address")
	})
}

// After a slow restart, sleeve takes over for a moment. A second restart must find the tunnel in the kernel.
func TestTwoRestarts(t *testing.T) {
	b, bundle := established(t)
	bundle.Close()
	b.route(0)
	require.True(t, b.offloaded(0))
	bundle = b.connect(testbed.AddrB, "fastdp2 sleeve2")
	b.sleeve.report(overlay.Established)
	b.tunnel.report(overlay.OnHold)
	require.False(t, b.offloaded(2*translate.SettleTime))
	require.Contains(t, b.planner.final(b.now).remote, testbed.AtB, "this daemon stops")
	bundle.Close()
	b.route(0)
	require.True(t, b.offloaded(time.Second), "the other daemon stops")
}

// The tunnel of a new connection works before the routes have that connection.
func TestTunnelReturnsBeforeItsRoute(t *testing.T) {
	b, bundle := established(t)
	b.connectRelay()
	bundle.Close()
	b.connect(testbed.AddrB, "fastdp2 sleeve2")
	b.route(testbed.NameC)
	require.True(t, b.offloaded(0))

	b.translator.Tunnels.Connection(1).Established.Store(true)
	b.tunnel.report(overlay.Established)
	require.True(t, b.offloaded(0))
	require.False(t, b.offloaded(translate.SettleTime), "the routes have kept the relay")
}

func TestAdoption(t *testing.T) {
	b := newBench(t)
	b.planner.adopt(reading{remote: map[overlay.MAC]Offload{testbed.AtB: {Path: toB.Path, VNI: toB.VNI}}}, b.now)
	require.Zero(t, b.planner.final(b.now), "a daemon that stops at once changes nothing")
	b.f.SetRoutes(overlaytest.Routes{IDs: map[peer.Name]peer.ShortID{testbed.Self: testbed.ID(testbed.Self)}})
	require.True(t, b.offloaded(10*time.Second))
	b.connect(testbed.AddrB, "fastdp2 sleeve2")
	require.True(t, b.offloaded(0))
	at, _ := b.f.Station(testbed.AtB)
	require.Equal(t, testbed.NameB, at)
	require.False(t, b.offloaded(time.Minute), "the tunnel was never established")
}

// After a restart, a link can work before the routes have the short ID of its peer.
func TestAdoptedPeerReturnsBeforeItsShortID(t *testing.T) {
	b := newBench(t)
	b.planner.adopt(reading{remote: map[overlay.MAC]Offload{testbed.AtB: {Path: toB.Path, VNI: toB.VNI}}}, b.now)
	b.connect(testbed.AddrB, "fastdp2 sleeve2")
	b.route(0)
	b.f.LearnRemote(b.now, testbed.AtB, testbed.NameB)
	b.sleeve.report(overlay.Established)
	require.True(t, b.offloaded(0))
	b.route(testbed.NameB)
	require.True(t, b.offloaded(0))
}

func TestAdoptedAddressHasMoved(t *testing.T) {
	b := newBench(t)
	b.planner.adopt(reading{remote: map[overlay.MAC]Offload{testbed.AtB: {Path: toB.Path, VNI: toB.VNI}}}, b.now)
	b.route(0)
	b.f.LearnRemote(b.now, testbed.AtB, testbed.NameC)
	require.False(t, b.offloaded(0))
}

// tappedRoutes calls a function before each lookup of a short ID.
type tappedRoutes struct {
	overlay.Routes
	tap func()
}

func (r tappedRoutes) ShortID(name peer.Name) (peer.ShortID, bool) {
	r.tap()
	return r.Routes.ShortID(name)
}

func TestTunnelReturnsDuringAPlan(t *testing.T) {
	b, bundle := established(t)
	bundle.Close()
	b.connect(testbed.AddrB, "fastdp2 sleeve2")
	b.sleeve.report(overlay.Established)
	tunnel := b.translator.Tunnels.Connection(1)
	planning := false
	b.f.SetRoutes(tappedRoutes{testbed.Routes(), func() {
		if planning && !tunnel.Established.Swap(true) {
			b.tunnel.report(overlay.Established)
		}
	}})
	planning = true
	require.True(t, b.offloaded(0))
	require.True(t, tunnel.Established.Load())
}

// datagram returns the UDP datagram for a frame between two peers.
func datagram(src, dst peer.Name, frame []byte) []byte {
	v := translate.NewVNI(testbed.ID(src), testbed.ID(dst))
	return append([]byte{0, 1, 6784 >> 8, 6784 & 255, 0, 0, 0, 0, 8, 0, 0, 0, byte(v >> 16), byte(v >> 8), byte(v), 0}, frame...)
}

// offloadedTCP returns an IPv4 frame with a partial TCP checksum, as a container sends it.
func offloadedTCP(payload int) []byte {
	f := make([]byte, overlay.HeaderLen+ipv4Header+tcpHeader+payload)
	copy(f, append(append(testbed.All[:], testbed.AtB[:]...), 8, 0))
	ip := f[overlay.HeaderLen:]
	copy(ip, []byte{0x45, 0, byte(len(ip) >> 8), byte(len(ip)), 0, 0, 0x40, 0, 64, protoTCP, 0, 0, 10, 32, 0, 1, 10, 32, 0, 2})
	sum := ^checksum.Final(checksum.Sum(ip[12:20], uint32(protoTCP+tcpHeader+payload)))
	ip[ipv4Header+12], ip[ipv4Header+16], ip[ipv4Header+17] = 5<<4, byte(sum>>8), byte(sum)
	return f
}

func TestSlowPathAcceptsOnlyItsLinks(t *testing.T) {
	fromB := translate.Outer{Src: testbed.AddrB, Dst: testbed.SelfAddr}
	for name, tt := range map[string]struct {
		from     translate.Outer
		src, dst peer.Name
		accepted bool
	}{
		"from the neighbour":  {fromB, testbed.NameB, testbed.Self, true},
		"relayed to us":       {fromB, testbed.NameD, testbed.Self, true},
		"from a stranger":     {translate.Outer{Src: testbed.AddrB.Next(), Dst: testbed.SelfAddr}, testbed.NameB, testbed.Self, false},
		"unknown short ID":    {fromB, 0x777, testbed.Self, false},
		"wrong reverse path":  {fromB, testbed.NameC, testbed.Self, false},
		"would be sent back":  {fromB, testbed.NameB, testbed.NameD, false},
		"our own frame again": {fromB, testbed.Self, testbed.NameB, false},
	} {
		t.Run(name, func(t *testing.T) {
			b, _ := established(t)
			b.packet(tt.from, datagram(tt.src, tt.dst, offloadedTCP(10)), new([1]overlay.Frame))
			require.Equal(t, tt.accepted, len(b.delivered) == 1)
		})
	}
}

func TestSlowPathDeliversStrayFrameToLocalAddress(t *testing.T) {
	b, _ := established(t)
	frame, local := offloadedTCP(10), overlay.MAC{2, 0, 0, 0, 7, 7}
	copy(frame, local[:])
	b.translator.Forwarder.LearnLocal(time.Now(), local)

	fromB := translate.Outer{Src: testbed.AddrB, Dst: testbed.SelfAddr}
	b.packet(fromB, datagram(testbed.NameC, testbed.Self, frame), new([1]overlay.Frame))
	require.Len(t, b.delivered, 1)
}

func TestSlowPathDoesNotAllocate(t *testing.T) {
	b, _ := established(t)
	udp, scratch := datagram(testbed.NameB, testbed.Self, offloadedTCP(5000)), new([1]overlay.Frame)
	require.Zero(t, testing.AllocsPerRun(100, func() { b.packet(translate.Outer{Src: testbed.AddrB, Dst: testbed.SelfAddr}, udp, scratch) }))
	require.Equal(t, overlay.Segments{Protocol: overlay.TCP4, Size: 1336, Transport: 34}, b.delivered[0].Segments)
}

func TestFinishCompletesOnlyPartialChecksums(t *testing.T) {
	f := offloadedTCP(101)
	ip := f[overlay.HeaderLen:]
	valid := func() bool {
		return checksum.Final(checksum.Sum(ip[ipv4Header:], checksum.Sum(ip[12:20], uint32(protoTCP+len(ip)-ipv4Header)))) == 0
	}
	require.False(t, valid())
	finish(f, 1376)
	require.True(t, valid())
	f[len(f)-1]++
	finish(f, 1376)
	require.False(t, valid(), "a damaged frame must stay recognizable")
}

func FuzzPacket(f *testing.F) {
	f.Add(datagram(testbed.NameB, testbed.Self, offloadedTCP(10)))
	f.Add(datagram(testbed.NameB, testbed.NameC, offloadedTCP(3000)))
	f.Add(datagram(testbed.NameB, testbed.Self, make([]byte, 64)))
	f.Fuzz(func(t *testing.T, udp []byte) {
		b, _ := established(t)
		b.packet(translate.Outer{Src: testbed.AddrB, Dst: testbed.SelfAddr}, udp, new([1]overlay.Frame))
		for _, frame := range b.delivered {
			_, err := overlay.NewSegmenter(frame.Data, frame.Segments)
			require.NoError(t, err)
		}
		b.probe(udp[min(len(udp), udpHeader+vxlanHeader):], true, len(udp)%3)
	})
}

func BenchmarkFinish(b *testing.B) {
	frame := offloadedTCP(60000)
	for b.Loop() {
		finish(frame, 1376)
	}
}

func TestEvictedPeerHasNoGracePeriod(t *testing.T) {
	evict := func(b *bench) { b.f.SetEvicted(map[peer.Name]netip.Addr{testbed.NameB: testbed.AddrB}) }
	requireGone := func(t *testing.T, want plan) {
		require.Empty(t, want.remote)
		require.Empty(t, want.paths)
	}
	t.Run("while connected", func(t *testing.T) {
		b, bundle := established(t)
		evict(b)
		require.True(t, b.offloaded(time.Second), "an open link is not affected")
		requireGone(t, b.planner.final(b.now))
		bundle.Close()
		b.route(testbed.NameC)
		want, _ := b.planner.plan(b.now)
		requireGone(t, want)
	})
	t.Run("during the hold time", func(t *testing.T) {
		b, bundle := established(t)
		bundle.Close()
		b.route(0)
		require.True(t, b.offloaded(time.Second))
		require.Len(t, b.planner.final(b.now).remote, 1)
		evict(b)
		want, _ := b.planner.plan(b.now)
		requireGone(t, want)
	})
	t.Run("adopted", func(t *testing.T) {
		b := newBench(t)
		b.planner.adopt(reading{remote: map[overlay.MAC]Offload{testbed.AtB: {Path: toB.Path, VNI: toB.VNI}}, paths: []Path{pathToB}}, b.now)
		evict(b)
		want, _ := b.planner.plan(b.now)
		requireGone(t, want)
	})
}

func TestHostWithoutDaemon(t *testing.T) {
	for _, end := range []string{"silent", "deleted", "evicted"} {
		b, bundle := established(t)
		bundle.Close()
		b.route(0)
		b.f.ForgetPeer(testbed.NameB)
		sends, exists := true, true
		offloadedAfter := func(d time.Duration) (offloaded bool) {
			for range d / (5 * time.Second) {
				if sends {
					b.planner.t.Heard(testbed.AddrB, b.now)
				}
				b.planner.t.RenewHolds(func(addr netip.Addr) bool { return exists && addr == testbed.AddrB }, b.now)
				offloaded = b.offloaded(5 * time.Second)
			}
			return offloaded
		}
		require.True(t, offloadedAfter(time.Hour))
		require.True(t, b.planner.last.paths[pathToB])
		switch end {
		case "silent":
			sends = false
			require.True(t, offloadedAfter(4*time.Minute))
			require.False(t, offloadedAfter(2*time.Minute))
		case "deleted":
			exists = false
			require.False(t, offloadedAfter(time.Minute))
		case "evicted":
			b.f.SetEvicted(map[peer.Name]netip.Addr{testbed.NameB: testbed.AddrB})
			require.False(t, offloadedAfter(5*time.Second))
		}
	}
}

package bridged

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

var (
	pathToB = Path{Local: testbed.SelfAddr, Remote: testbed.AddrB, Port: 6784}
	toB     = Offload{Path: pathToB, VNI: translate.NewVNI(testbed.ID(testbed.Self), testbed.ID(testbed.NameB)), Peer: testbed.NameB}
)

// bench is a Driver without a kernel, and a planner.
type bench struct {
	*Driver
	t         *testing.T
	f         *vswitch.Forwarder
	sw        *vswitch.Switch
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
func (l *fakeLink) KeepBusy()                                      {}
func (l *fakeLink) Survey(time.Time)                               {}
func (l *fakeLink) Quality() overlay.Quality                       { return overlay.Quality{} }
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
func (o fakeTunnel) UnicastOnly() bool           { return false }
func (o fakeTunnel) VerifiesEncryption() bool    { return false }
func (o fakeTunnel) SetReceiveOnly()             {}
func (o fakeTunnel) Wake()                       {}
func (o fakeTunnel) Confirm()                    { o.b.translator.Tunnels.Add(o.tunnel) }
func (o fakeTunnel) Close()                      { o.b.translator.Tunnels.Remove(o.tunnel) }

var (
	_ overlay.ProbedLink   = (*fakeLink)(nil)
	_ overlay.DatapathLink = fakeTunnel{}
)

func newBench(t *testing.T) *bench {
	b := &bench{t: t, f: vswitch.NewForwarder(testbed.Self), now: testbed.Epoch, tunnel: &fakeLink{name: "fastdp2"}, sleeve: &fakeLink{name: "sleeve2"}}
	b.Driver = New(Config{
		Forwarder: b.f, MTU: 1376, Retention: keeper.Config{Hold: time.Minute},
		Log: slog.New(slog.DiscardHandler), ConnUID: func([]byte) (uint64, bool) { return 0, false },
	})
	b.publish(Snapshot{Receivers: map[uint16]int{pathToB.Port: 7}})
	b.planner = newPlanner(b.translator, 2)
	var err error
	b.sw, err = vswitch.NewSwitch(vswitch.SwitchConfig{
		Self: testbed.Self, Forwarder: b.f, Overlays: []overlay.Overlay{fakeTunnel{fakeLink: b.tunnel, b: b}, b.sleeve},
	})
	require.NoError(t, err)
	return b
}

// connect connects to B at an address. Its links are not established yet.
func (b *bench) connect(at netip.Addr, overlays string) *vswitch.Bundle {
	bundle, err := b.sw.Prepare(overlay.Params{
		Self: testbed.Self, Remote: testbed.NameB, ConnUID: 1, Outbound: true, Features: map[string]string{vswitch.FeatureKey: overlays},
		Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: testbed.AddrPort(at), FastFailover: b.fastFailover,
	}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(b.t, err)
	b.t.Cleanup(bundle.Close)
	bundle.Confirm()
	b.f.SetRoutes(testbed.Routes())
	return bundle
}

// established returns a bench whose kernel has the offload to B.
func established(t *testing.T) (*bench, *vswitch.Bundle) {
	b := newBench(t)
	bundle := b.connect(testbed.AddrB, "fastdp2 sleeve2")
	b.f.LearnRemote(b.now, testbed.AtB, testbed.NameB)
	b.sleeve.report(overlay.Established)
	require.False(t, b.offloaded(), "the tunnel has not worked yet")
	b.translator.Tunnels.Connection(1).Established.Store(true)
	b.tunnel.report(overlay.Established)
	require.True(t, b.offloaded())
	return b, bundle
}

// offloaded reports whether a new plan has the offload to B.
func (b *bench) offloaded() bool {
	want := b.planner.plan(b.now)
	o, ok := want.remote[testbed.AtB]
	return ok && o.Path == toB.Path && o.VNI == toB.VNI && want.paths[pathToB]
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
	want := b.planner.plan(b.now)
	require.Equal(t, map[overlay.MAC]Offload{testbed.AtB: toB}, want.remote)
	require.Equal(t, map[overlay.MAC]int{testbed.Here1: 5}, want.local)

	for i := range byte(5) {
		b.f.LearnRemote(b.now, overlay.MAC{2, 9, i}, testbed.NameB)
	}
	want = b.planner.plan(b.now)
	require.Len(t, want.remote, 2, "the limit")
}

func TestDaemonThatStopsAtOnceChangesNothing(t *testing.T) {
	b := newBench(t)
	b.planner.adopt(reading{remote: map[overlay.MAC]Offload{testbed.AtB: {Path: toB.Path, VNI: toB.VNI}}})
	require.Zero(t, b.planner.final())
}

func TestReservedAddressLeavesRetainedTunnel(t *testing.T) {
	b := newBench(t)
	found := reading{remote: map[overlay.MAC]Offload{testbed.AtB: {Path: toB.Path, VNI: toB.VNI}}}
	b.planner.adopt(found)
	b.keeper.Adopt(found.remnants())
	require.True(t, b.offloaded())

	b.planner.learnLocal(reading{reserved: map[overlay.MAC]bool{testbed.AtB: true}}, b.now)
	require.False(t, b.offloaded(), "another program has claimed the address")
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
	require.True(t, b.offloaded())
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

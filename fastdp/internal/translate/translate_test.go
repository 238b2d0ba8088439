package translate_test

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	. "github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const (
	portA, portB, portTunnel, portTAP = 1, 2, 3, 65000
)

// newTable returns a Translator with the peers of package testbed.
func newTable(t testing.TB, tap bool) *Translator {
	t.Helper()
	f := vswitch.NewForwarder(testbed.Self)
	f.SetRoutes(testbed.Routes())
	ports := []Port{
		{Number: 0, Name: "dp"}, {Number: portA, Name: "a", Role: RoleLocal}, {Number: portB, Name: "b", Role: RoleLocal},
		{Number: portTunnel, Name: "vxlan-6784", Role: RoleTunnel, UDP: 6784},
	}
	if tap {
		ports = append(ports, Port{Number: portTAP, Name: "tap", Role: RoleUser})
	}
	table := New(f)
	table.Ports.Store(NewPorts(ports))
	table.UpcallPID.Store(77)
	memory := overlaytest.NewNetwork()
	sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{Self: testbed.Self, Forwarder: f, Overlays: []overlay.Overlay{testbed.Tunnels{Owner: owner{table}}, memory.Overlay(testbed.Self, "sleeve")}})
	require.NoError(t, err)
	connect(t, sw, testbed.NameB, testbed.AddrB, "fastdp sleeve")
	connect(t, sw, testbed.NameC, netip.MustParseAddr("10.0.0.3"), "sleeve")
	require.NotEmpty(t, table.Tunnels.Arriving(testbed.FromB, 6784))
	now := time.Now()
	for m, port := range map[overlay.MAC]uint32{testbed.Here1: portA, testbed.Here2: portB} {
		f.LearnLocal(now, m)
		table.FDB.Learn(m, port, now)
	}
	for m, at := range map[overlay.MAC]peer.Name{testbed.AtB: testbed.NameB, testbed.AtC: testbed.NameC, testbed.AtD: testbed.NameD} {
		f.LearnRemote(now, m, at)
	}
	return table
}

// owner is the part of a datapath that [testbed.Tunnels] needs.
type owner struct{ table *Translator }

func (o owner) Translator() *Translator { return o.table }
func (owner) AcquireTunnel(uint16)      {}
func (owner) ReleaseTunnel(uint16)      {}
func (owner) Changed(vswitch.Change)    {}
func (o owner) Keeper() *keeper.Keeper  { return keeper.New(o.table, nil, keeper.Config{}) }

func connect(t testing.TB, sw *vswitch.Switch, remote peer.Name, at netip.Addr, offer string) {
	t.Helper()
	b, err := sw.Prepare(testbed.Params(remote, testbed.AddrPort(at), offer), func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(t, err)
	b.Confirm()
	t.Cleanup(b.Close)
}

func output(port uint32) Action { return Action{Kind: Output, Port: port} }
func tun(src, dst peer.Name) Action {
	return Action{Kind: OutputTunnel, Port: portTunnel, VNI: NewVNI(testbed.ID(src), testbed.ID(dst)), Outer: testbed.ToB, Hop: testbed.NameB, Dst: dst}
}

// TestTranslate has a row for each row of section 6.3 of docs/protocol/weavenet-fastdp.md, and for the differences.
// The actions that leave flooded frames for C to user space.
var (
	floodViaTAP    = Action{Kind: Output, Port: portTAP, Hops: floodsplit.NewHops(testbed.NameC)}
	floodViaUpcall = Action{Kind: Userspace, Port: 77, Hops: floodsplit.NewHops(testbed.NameC)}
)

func TestTranslate(t *testing.T) {
	local := func(dst overlay.MAC) FrameKey {
		return FrameKey{Port: portA, Stage: StageLocal, Src: testbed.Here1, Dst: dst}
	}
	tunnel := func(src, dst peer.Name, stage odp.RecircID, mac overlay.MAC) FrameKey {
		return FrameKey{Port: portTunnel, Stage: stage, Src: testbed.AtB, Dst: mac, Tunneled: true, VNI: NewVNI(testbed.ID(src), testbed.ID(dst)), Outer: testbed.FromB}
	}
	user := Action{Kind: Userspace, Port: 77}
	recirc := func(n uint32) []Action { return []Action{{Kind: Recirc, Port: n}} }
	for _, c := range []struct {
		name  string
		frame FrameKey
		shape Kind
		want  Result
	}{
		{"a good source", FrameKey{Port: portA, Src: testbed.Here1, Dst: testbed.All}, KindSource, Result{Actions: recirc(StageLocal)}},
		{"a source at another peer", FrameKey{Port: portA, Src: testbed.AtB}, KindSource, ResultDrop},
		{"a group as the source", FrameKey{Port: portA, Src: testbed.Group}, KindSource, ResultDrop},
		{"no source", FrameKey{Port: portA}, KindSource, ResultDrop},
		{"1: to a local port", local(testbed.Here2), KindFromPort, Result{Actions: []Action{output(portB)}}},
		{"1: to where it comes from", local(testbed.Here1), KindFromPort, Result{}},
		{"2: to a peer", local(testbed.AtB), KindToPeer, Result{Actions: []Action{tun(testbed.Self, testbed.NameB)}}},
		{"2: to a peer beyond", local(testbed.AtD), KindToPeer, Result{Actions: []Action{tun(testbed.Self, testbed.NameD)}}},
		{"to a peer that sleeve reaches", local(testbed.AtC), KindToPeer, Result{Actions: []Action{output(portTAP)}}},
		{"4: unknown", local(testbed.Novel), KindFromPort, Result{Transient: true, Actions: []Action{output(portB), floodViaTAP, tun(testbed.Self, testbed.NameB)}}},
		{"5: broadcast", local(testbed.All), KindFromPort, Result{Actions: []Action{output(portB), floodViaTAP, tun(testbed.Self, testbed.NameB)}}},
		{"5: a group, not of IP", local(testbed.Group), KindFromPort, Result{SlowPath: true, Actions: []Action{output(portB), floodViaTAP, tun(testbed.Self, testbed.NameB)}}},
		{"6: spanning tree", local(overlay.MAC{1, 0x80, 0xc2, 0, 0, 0}), KindFromPort, Result{Actions: []Action{output(portB)}}},
		{"7: relay", tunnel(testbed.NameB, testbed.NameD, 0, testbed.All), KindRelay, Result{SlowPath: true, Reversed: true}}, // from B to D by B: back
		{"relay of what B has from us", tunnel(testbed.NameC, testbed.NameD, 0, testbed.All), KindRelay, Result{SlowPath: true, Reversed: true}},
		{"from C, which comes to B by us", tunnel(testbed.NameC, testbed.Self, 0, testbed.All), KindTunnelSource, Result{SlowPath: true, Reversed: true}},
		{"from D, which comes to us by B", tunnel(testbed.NameD, testbed.Self, 0, testbed.All), KindTunnelSource, Result{Stale: true}}, // the station is at B
		{"7: relay to sleeve", tunnel(testbed.NameD, testbed.NameC, 0, testbed.All), KindRelay, Result{Actions: []Action{user}}},
		{"a good source at a peer", tunnel(testbed.NameB, testbed.Self, 0, testbed.All), KindTunnelSource, Result{Actions: recirc(StageTunnel)}},
		{"8: deliver", tunnel(testbed.NameB, testbed.Self, StageTunnel, testbed.Here1), KindDeliver, Result{Actions: []Action{output(portA)}}},
		{"9: spread", tunnel(testbed.NameB, testbed.Self, StageTunnel, testbed.All), KindFlood, Result{Actions: []Action{output(portA), output(portB), floodViaUpcall}}},
		{"9: from C, which comes to B by us", tunnel(testbed.NameC, testbed.Self, StageTunnel, testbed.All), KindFlood, Result{Actions: []Action{output(portA), output(portB)}}},
		{"9: no longer known", tunnel(testbed.NameB, testbed.Self, StageTunnel, testbed.Novel), KindFlood, Result{Transient: true, Actions: []Action{output(portA), output(portB), floodViaUpcall}}},
		{"9: at another peer", tunnel(testbed.NameB, testbed.Self, StageTunnel, testbed.AtC), KindFlood, Result{Transient: true, Actions: []Action{output(portA), output(portB), floodViaUpcall}}},
		{"11: unknown id", FrameKey{Port: portTunnel, Src: testbed.AtB, Tunneled: true, VNI: NewVNI(0xfff, testbed.ID(testbed.Self)), Outer: testbed.FromB}, KindTunnelSource, ResultUnreachable},
		{"from an unknown underlay address", FrameKey{Port: portTunnel, Src: testbed.AtB, Tunneled: true, VNI: NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)),
			Outer: Outer{Src: netip.MustParseAddr("10.9.9.9"), Dst: testbed.SelfAddr}}, KindTunnelSource, ResultUnreachable},
		{"relay from an unknown underlay address", FrameKey{Port: portTunnel, Src: testbed.AtB, Tunneled: true, VNI: NewVNI(testbed.ID(testbed.NameD), testbed.ID(testbed.NameC)),
			Outer: Outer{Src: netip.MustParseAddr("10.9.9.9"), Dst: testbed.SelfAddr}}, KindRelay, ResultUnreachable},
		{"our own id from the tunnel", tunnel(testbed.Self, testbed.Self, 0, testbed.All), KindTunnelSource, ResultDrop},
		{"ours, come back", tunnel(testbed.Self, testbed.NameD, 0, testbed.Here1), KindRelay, Result{SlowPath: true}},
		{"by sleeve, to a station", FrameKey{Port: portTAP, Src: testbed.AtC, Dst: testbed.Here1}, KindUserPort, Result{Actions: []Action{output(portA)}}},
		{"by sleeve, to all", FrameKey{Port: portTAP, Src: testbed.AtC, Dst: testbed.All}, KindUserPort, Result{Actions: []Action{output(portA), output(portB)}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := newTable(t, true)
			if c.frame.Dst == testbed.All {
				c.frame.Proto = Proto{Set: true, Type: odp.TypeIPv4}
			}
			k, ok := table.Classify(&c.frame)
			require.True(t, ok)
			require.Equal(t, c.shape, k.Kind)
			require.Equal(t, c.want, table.Translate(k))
		})
	}
}

// TestHostPort checks that frames from peers to all stations reach the host, if it is a station itself.
func TestHostPort(t *testing.T) {
	table := newTable(t, false)
	table.Ports.Store(NewPorts([]Port{{Name: "weave", Role: RoleLocal}, {Number: portA, Role: RoleLocal}, {Number: portTunnel, Role: RoleTunnel, UDP: 6784}}))
	id := NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self))
	k, _ := table.Classify(&FrameKey{Port: portTunnel, Stage: StageTunnel, Dst: testbed.All, Tunneled: true, VNI: id, Outer: testbed.FromB})
	require.Equal(t, []Action{output(odp.LocalPort), output(portA), floodViaUpcall}, table.Translate(k).Actions)
}

func TestNoUserPort(t *testing.T) {
	table := newTable(t, false)
	f := FrameKey{Port: portA, Stage: StageLocal, Dst: testbed.All}
	k, _ := table.Classify(&f)
	require.Equal(t, []Action{output(portB), tun(testbed.Self, testbed.NameB), floodViaUpcall}, table.Translate(k).Actions)
}

func TestUnclassifiedFrames(t *testing.T) {
	table := newTable(t, true)
	for _, f := range []FrameKey{{Port: 0}, {Port: 99}, {Port: portTunnel, Src: testbed.AtB}} {
		_, ok := table.Classify(&f)
		require.False(t, ok, "%+v", f)
	}
}

// TestStationMoves checks that flows are stale after their station has moved.
func TestStationMoves(t *testing.T) {
	table := newTable(t, true)
	keys := map[Kind]FlowKey{
		KindSource:       {Kind: KindSource, Port: portA, MAC: testbed.Here1},
		KindToPeer:       {Kind: KindToPeer, MAC: testbed.AtB},
		KindDeliver:      {Kind: KindDeliver, MAC: testbed.Here1},
		KindTunnelSource: {Kind: KindTunnelSource, Port: portTunnel, MAC: testbed.AtB, VNI: NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), Outer: testbed.FromB},
		KindFromPort:     {Kind: KindFromPort, Port: portA, MAC: testbed.Novel},
		KindFlood:        {Kind: KindFlood, Port: portTunnel, MAC: testbed.Novel, VNI: NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), Outer: testbed.FromB},
	}
	for s, k := range keys {
		require.False(t, table.Translate(k).Stale, s)
	}
	now := time.Now().Add(time.Minute)
	table.Forwarder.LearnRemote(now, testbed.Here1, testbed.NameB)
	require.True(t, table.Translate(keys[KindDeliver]).Stale)
	require.Equal(t, ResultDrop, table.Translate(keys[KindSource]), "until it is believed that it has moved back")
	table.Forwarder.LearnLocal(now, testbed.AtB)
	require.True(t, table.Translate(keys[KindToPeer]).Stale)
	require.True(t, table.Translate(keys[KindTunnelSource]).Stale)
	table.Forwarder.LearnRemote(now, testbed.Novel, testbed.NameB)
	require.True(t, table.Translate(keys[KindFromPort]).Stale)
	table.Forwarder.LearnLocal(now.Add(time.Minute), testbed.Novel)
	table.FDB.Learn(testbed.Novel, portB, now)
	require.True(t, table.Translate(keys[KindFlood]).Stale)
	require.Equal(t, []Action{output(portB)}, table.Translate(keys[KindFromPort]).Actions)
}

// TestParseFlow checks for random frames that different keys have different matches, and that keys can be read back from
// them.
func TestParseFlow(t *testing.T) {
	table := newTable(t, true)
	r := rand.New(rand.NewPCG(3, 4))
	macs := []overlay.MAC{testbed.Here1, testbed.Here2, testbed.AtB, testbed.AtC, testbed.Novel, testbed.All, testbed.Group, {0x33, 0x33, 0, 0, 0, 1}, {1, 0x80, 0xc2, 0, 0, 0}}
	pick := func(n int) int { return r.IntN(n) }
	seen := map[odp.UFID]FlowKey{}
	for range 5000 {
		f := FrameKey{Port: uint32([]int{portA, portB, portTunnel, portTAP}[pick(4)]), Src: macs[pick(len(macs))], Dst: macs[pick(len(macs))]}
		f.Stage = []odp.RecircID{StageFirst, StageLocal, StageTunnel}[pick(3)]
		if f.Tunneled = f.Port == portTunnel; f.Tunneled {
			f.VNI, f.Outer = NewVNI(testbed.ID(testbed.NameB), []peer.ShortID{testbed.ID(testbed.Self), testbed.ID(testbed.NameC)}[pick(2)]), testbed.FromB
			if pick(2) == 0 {
				f.Outer = Outer{Src: netip.MustParseAddr("fd00::2"), Dst: netip.MustParseAddr("fd00::1")}
			}
		}
		f.VLANs = []VLANs{{}, {First: odp.TypeVLAN}, {First: odp.TypeQinQ, Second: odp.TypeVLAN}}[pick(3)]
		if HasProto(f.Dst) {
			f.Proto = []Proto{{}, {Set: true, Type: odp.TypeARP}, {Set: true, Type: odp.TypeIPv4, IP: 17}, {Set: true, Type: odp.TypeIPv4, IP: 6},
				{Set: true, Type: odp.TypeIPv6, IP: 17}, {Set: true, Type: odp.TypeIPv6, IP: odp.ProtoICMPv6, ICMP: 135}}[pick(6)]
		}
		k, ok := table.Classify(&f)
		if !ok {
			continue
		}
		if other, known := seen[k.UFID()]; known {
			require.Equal(t, other, k)
			continue
		}
		seen[k.UFID()] = k
		_, err := k.Match().Complete()
		require.NoError(t, err, "%+v", k)
		got, ok := ParseFlow(k.Match(), k.UFID())
		require.True(t, ok, "%+v", k)
		require.Equal(t, k, got)
		_, ok = ParseFlow(k.Match(), "somebody else's")
		require.False(t, ok)
	}
	require.Greater(t, len(seen), 200)
}

func TestParseActions(t *testing.T) {
	for _, steps := range [][]Action{
		nil, {output(1)}, {output(1), output(2), tun(testbed.Self, testbed.NameB), {Kind: Userspace, Port: 5}}, {{Kind: Recirc, Port: 1}},
		{floodViaUpcall},
		{{Kind: OutputTunnel, Port: 3, VNI: 5, Outer: Outer{Src: netip.MustParseAddr("fd00::1"), Dst: netip.MustParseAddr("fd00::2")}}},
	} {
		got, ok := ParseActions(Encode(steps))
		require.True(t, ok)
		require.True(t, SameActions(steps, got), "%+v", got)
	}
	for _, list := range [][]odp.Action{
		{odp.Userspace{PID: 1, Data: []byte{1, 2, 3}}}, // an incomplete peer name
		{odp.Trunc(20)}, {SetTunnel(1, testbed.ToB)}, {odp.Userspace{PID: 1}}, {odp.Set{Key: odp.Ethernet{}}, odp.Output(1)},
		{odp.Set{Key: odp.Tunnel{ID: 1 << 30, Dst: testbed.AddrB}}, odp.Output(1)}, {SetTunnel(1, testbed.ToB), odp.Recirc(1)},
	} {
		_, ok := ParseActions(list)
		require.False(t, ok, "%+v", list)
	}
}

// TestPacketTooBig handles the ICMP message that a kernel created for a packet that was too big.
func TestPacketTooBig(t *testing.T) {
	ip := make([]byte, 14+20+8)
	binary.BigEndian.PutUint16(ip[12:], 0x0800)
	ip[14], ip[23], ip[34], ip[35] = 0x45, 1, 3, 4
	copy(ip, testbed.Here1[:])
	require.True(t, IsPacketTooBig(ip))
	table := newTable(t, true)
	returned := func(f *FrameKey, frame []byte) []Action {
		steps, _ := table.PacketTooBig(f, frame)
		return steps
	}
	f := FrameKey{Port: portTunnel, Dst: testbed.Here1, Tunneled: true, VNI: NewVNI(testbed.ID(testbed.Self), testbed.ID(testbed.NameD)), Outer: testbed.FromB}
	require.Equal(t, []Action{output(portA)}, returned(&f, ip), "the sender is here")
	f.VNI = NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.NameD))
	require.Equal(t, []Action{tun(testbed.NameD, testbed.NameB)}, returned(&f, ip), "the sender is at the peer where the packet came from")
	f.Outer = Outer{Src: netip.MustParseAddr("10.9.9.9"), Dst: testbed.SelfAddr}
	require.Empty(t, returned(&f, ip), "not from where the packet went")
	ip[35] = 0
	require.False(t, IsPacketTooBig(ip))
	require.Empty(t, returned(&f, ip))
	v6 := make([]byte, 14+40+8)
	binary.BigEndian.PutUint16(v6[12:], 0x86dd)
	v6[20], v6[54] = 58, 2
	require.True(t, IsPacketTooBig(v6))
	for n := range v6 {
		IsPacketTooBig(v6[:n]) // does not panic
		IsPacketTooBig(ip[:min(n, len(ip))])
	}
}

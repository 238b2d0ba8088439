package fastdp

import (
	"encoding/binary"
	"encoding/hex"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// oldPeer is a peer of Weave Net 2.8 that has dialled us. Its messages are those of the test vectors.
type oldPeer struct {
	*bench
	v        testbed.Vectors
	bundle   *vswitch.Bundle
	controls []string // messages that we sent to it
	reported sync.Map // the kinds of events so far
	seen     int      // packets looked at
}

const (
	oldName = peer.Name(0x0a00000000ee)
	oldUID  = 0x09082ae8c1d61206
)

// withOldPeer runs a test with a connection to an old peer. Tunnels end at port 2, as in the vectors.
func withOldPeer(t *testing.T, ours, theirs peer.ShortID, ends translate.Outer, test func(t *testing.T, o *oldPeer)) {
	synctest.Test(t, func(t *testing.T) {
		o := &oldPeer{bench: &bench{Rig: testbed.NewRig(t)}, v: testbed.ReadVectors(t)}
		defer o.Conn.Close()
		dp, err := o.Conn.CreateDatapath(t.Context(), odp.DatapathSpec{Name: "datapath"})
		require.NoError(t, err)
		_, err = o.Conn.CreateVport(t.Context(), dp.Index, odp.VportSpec{Name: "a", Type: odp.Netdev})
		require.NoError(t, err)
		o.start(nil)
		defer func() { o.stop() }()
		require.EqualValues(t, 2, o.Number("vxlan-6784"))
		o.Forwarder.SetRoutes(overlaytest.Routes{
			Hops: map[peer.Name]peer.Name{oldName: oldName}, Floods: map[peer.Name][]peer.Name{testbed.Self: {oldName}},
			IDs: map[peer.Name]peer.ShortID{testbed.Self: ours, oldName: theirs},
		})
		o.bundle, err = o.Switch.Prepare(overlay.Params{
			Self: testbed.Self, Remote: oldName, Local: testbed.AddrPort(ends.Dst), RemoteAddr: netip.AddrPortFrom(ends.Src, 40000),
			ConnUID: oldUID, Features: map[string]string{vswitch.FeatureKey: "fastdp sleeve"},
		}, func(tag byte, payload []byte) error {
			o.controls = append(o.controls, hex.EncodeToString(append([]byte{tag}, payload...)))
			return nil
		}, func(e overlay.Event) { o.reported.Store(e.Kind, true) })
		require.NoError(t, err)
		o.bundle.Confirm()
		defer o.bundle.Close()
		o.Settle()
		test(t, o)
	})
}

// replay replays a recorded upcall.
func (o *oldPeer) replay(name string) {
	o.T.Helper()
	for _, m := range o.v.Kernel {
		if m.Name != name {
			continue
		}
		b := testbed.Unhex(o.T, m.Message)
		key := testbed.KeyOf(o.T, b)
		var packet []byte
		for attrs := b[24:]; len(attrs) > 4; {
			n := int(binary.LittleEndian.Uint16(attrs))
			if attrs[2] == 1 {
				packet = attrs[4:n]
			}
			attrs = attrs[min((n+3)/4*4, len(attrs)):]
		}
		o.seen = len(o.Kernel.Executed())
		require.True(o.T, o.Kernel.Miss(o.Index(), 2, packet, key))
		o.Settle()
		return
	}
	require.Fail(o.T, "no message", name)
}

// heartbeats returns how many heartbeats were sent since the last call, and checks each.
func (o *oldPeer) heartbeats() (n int) {
	o.T.Helper()
	want := o.v.Captures[1]
	require.Equal(o.T, "heartbeat_plain_reverse", want.Name)
	for _, p := range o.Kernel.Executed()[o.seen:] {
		require.Equal(o.T, want.Ethernet+want.Payload, hex.EncodeToString(p.Packet[:28]))
		require.Len(o.T, p.Packet, want.Length-50+14) // without the outer headers, with the Ethernet one
		require.Empty(o.T, p.Key)
		list, err := p.Actions.Actions()
		require.NoError(o.T, err)
		id := binary.BigEndian.Uint32(testbed.Unhex(o.T, want.VXLAN)[4:]) >> 8
		require.Equal(o.T, []odp.Action{translate.SetTunnel(translate.VNI(id), translate.Outer{Src: netip.MustParseAddr("192.168.12.2"), Dst: netip.MustParseAddr("192.168.12.1")}), odp.Output(2)}, list)
		n++
	}
	o.seen = len(o.Kernel.Executed())
	return n
}

// TestOldPeer replays the heartbeats and control messages of a connection with Weave Net 2.8.
func TestOldPeer(t *testing.T) {
	ends := translate.Outer{Src: netip.MustParseAddr("192.168.12.1"), Dst: netip.MustParseAddr("192.168.12.2")}
	withOldPeer(t, 0x794, 0x13a, ends, func(t *testing.T, o *oldPeer) {
		require.Equal(t, 1, o.heartbeats(), "at once")
		require.Empty(t, o.controls)
		time.Sleep(time.Second)
		o.Settle()
		require.Equal(t, 2, o.heartbeats(), "every 500 ms")

		o.replay("upcall_miss_heartbeat")
		require.Equal(t, []string{o.v.Control.Cases[0].Message}, o.controls, "acknowledged")
		o.replay("upcall_miss_heartbeat")
		require.Len(t, o.controls, 1, "once")
		_, established := o.reported.Load(overlay.Established)
		require.False(t, established)

		ack := testbed.Unhex(t, o.v.Control.Cases[0].Message)
		for range 2 {
			o.bundle.Control(ack[0], ack[1:])
		}
		for _, nonsense := range []string{"0700", "07", "070009", "0700ff00", "070001", "07000100112233", "07ff00"} {
			b := testbed.Unhex(t, nonsense)
			o.bundle.Control(b[0], b[1:])
		}
		o.Settle()
		require.Equal(t, Name, o.bundle.Status().Overlay)
		require.True(t, o.bundle.Status().Established)
		o.heartbeats()
		for range 3 {
			time.Sleep(10 * time.Second)
			o.replay("upcall_miss_heartbeat")
		}
		_, held := o.reported.Load(overlay.OnHold)
		require.False(t, held)

		time.Sleep(26 * time.Second)
		o.Settle()
		require.Contains(t, o.bundle.Statuses()[0].Reason, "no heartbeat")
		require.NotContains(t, o.bundle.Statuses()[0].Reason, "invalid", "it names the remote")
		o.replay("upcall_miss_heartbeat")
		require.Empty(t, o.bundle.Statuses()[0].Reason, "back at once")
	})
}

// TestOldPeerFrames replays frames of stations at a peer of Weave Net 2.8.
func TestOldPeerFrames(t *testing.T) {
	ends := translate.Outer{Src: netip.MustParseAddr("192.168.12.1"), Dst: netip.MustParseAddr("192.168.12.2")}
	there, here := overlay.MAC{0xd2, 0x82, 0x42, 0x13, 0xfd, 0x98}, overlay.MAC{0x62, 0x07, 0xdc, 0x05, 0x05, 0x68}
	withOldPeer(t, 0x794, 0x13a, ends, func(t *testing.T, o *oldPeer) {
		o.replay("upcall_miss_heartbeat")
		ack := testbed.Unhex(t, o.v.Control.Cases[0].Message)
		o.bundle.Control(ack[0], ack[1:])
		o.Settle()
		a, b := o.Number("a"), o.Number("b")

		o.replay("upcall_miss_arp")
		at, _ := o.Forwarder.Station(there)
		require.Equal(t, oldName, at, "learned by the VNI")
		require.Equal(t, [][]translate.Action{{testbed.ToPort(a), testbed.ToPort(b)}}, o.Executed(&o.seen), "to all stations, and not back")

		require.True(t, o.Miss("b", there, here)) // the answer
		o.Settle()
		reply := translate.Action{Kind: translate.OutputTunnel, Port: 2, VNI: translate.NewVNI(0x794, 0x13a), Outer: ends.Reversed()}
		got := o.Executed(&o.seen)
		require.Len(t, got, 1)
		require.True(t, translate.SameActions([]translate.Action{reply}, got[0]))

		o.replay("upcall_miss_vlan")
		require.Equal(t, [][]translate.Action{{testbed.ToPort(b)}}, o.Executed(&o.seen), "to the station that answered")
		flows := o.consistent()
		require.Contains(t, flows, translate.FlowKey{Kind: translate.KindDeliver, MAC: here, VLANs: translate.VLANs{First: odp.TypeVLAN}})
		require.True(t, translate.SameActions([]translate.Action{reply}, flows[translate.FlowKey{Kind: translate.KindToPeer, MAC: there}]))
	})
}

// TestTooBigVector replays the ICMP message that a kernel created for a packet that was too big for a tunnel.
func TestTooBigVector(t *testing.T) {
	ends := translate.Outer{Src: netip.MustParseAddr("192.168.50.2"), Dst: netip.MustParseAddr("192.168.50.1")}
	withOldPeer(t, 0x111, 0x222, ends, func(t *testing.T, o *oldPeer) {
		frame := testbed.Unhex(t, o.v.TooBig.Frame)
		require.True(t, o.Miss("b", testbed.All, overlay.MAC(frame))) // the sender of the packet is known
		o.Settle()
		nest := testbed.Unhex(t, o.v.TooBig.Tunnel)
		key := odptest.Key(odp.InPort(2), odp.Ethernet{Dst: odp.MAC(frame), Src: odp.MAC(frame[6:])}, odp.TypeIPv4)
		key = append(key, byte(len(nest)+4), byte((len(nest)+4)>>8), 16, 0x80)
		key = append(key, nest...)
		o.Executed(&o.seen)
		require.True(t, o.Kernel.Miss(o.Index(), 2, frame, key))
		o.Settle()
		require.Equal(t, [][]translate.Action{{testbed.ToPort(o.Number("b"))}}, o.Executed(&o.seen), "it gets to the sender")
		require.EqualValues(t, 1, o.Status().Counts["too_big"])
		_, known := o.Forwarder.Station(overlay.MAC(frame[6:]))
		require.False(t, known)

		require.True(t, o.Kernel.Miss(o.Index(), 2, testbed.Frame(overlay.MAC(frame), testbed.AtB), key)) // no such message
		o.Settle()
		require.Empty(t, o.Executed(&o.seen))
		require.EqualValues(t, 1, o.Status().Counts["loops"])
	})
}

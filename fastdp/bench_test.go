package fastdp_test

import (
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// benchNode returns a peer over a kernel in memory, with a link to another peer that does not answer.
func benchNode(b *testing.B) (*odptest.Kernel, *node) {
	k, w := odptest.New(), newWorld()
	self, other := peer.Name(1), peer.Name(2)
	n := w.join(b, nodeSpec{
		name: self, id: 1, addr: netip.MustParseAddrPort("10.0.0.1:6783"),
		config: func(c *fastdp.Config) { c.ODP, c.Sweep, c.Readers = odp.Config{Dial: k.Dial}, time.Hour, 1 },
	})
	require.NoError(b, n.dp.AddPort(b.Context(), "web"))
	w.peers[other] = &node{name: other, id: 2, fwd: vswitch.NewForwarder(other)}
	w.edges[[2]peer.Name{self, other}] = true
	w.route()
	bundle, err := n.sw.Prepare(overlay.Params{
		Self: self, Remote: other, Local: n.addr, RemoteAddr: netip.MustParseAddrPort("10.0.0.2:6783"), Outbound: true, ConnUID: 7,
		Features: map[string]string{vswitch.FeatureKey: "fastdp"},
	}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(b, err)
	bundle.Confirm()
	b.Cleanup(bundle.Close)
	require.Eventually(b, func() bool { return len(k.Executed()) > 0 }, patience, time.Millisecond)
	return k, n
}

// BenchmarkUpcall handles frames that no flow matches. Most of the time goes to the kernel in memory.
func BenchmarkUpcall(b *testing.B) {
	k, n := benchNode(b)
	conn, err := odp.Open(b.Context(), odp.Config{Dial: k.Dial})
	require.NoError(b, err)
	defer conn.Close()
	v, err := conn.Vport(b.Context(), "web")
	require.NoError(b, err)
	frame := make([]byte, 60)
	frame[0], frame[6], frame[11], frame[12], frame[13] = 0xff, 2, 1, 0x88, 0xb5
	src, dst := odp.MAC(frame[6:12]), odp.Broadcast()
	copy(frame, dst[:])
	key := odptest.Key(odp.InPort(v.Number), odp.Ethernet{Src: src, Dst: dst}, odp.EtherType(0x88b5))
	handled := n.dp.Status().Counts["misses"]
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		for !k.Miss(v.Datapath, v.Number, frame, key) {
			runtime.Gosched()
		}
	}
	for n.dp.Status().Counts["misses"] < handled+uint64(b.N) {
		time.Sleep(100 * time.Microsecond) // Status allocates
	}
}

// BenchmarkSend sends batches of 32 frames that came over another overlay.
func BenchmarkSend(b *testing.B) {
	_, n := benchNode(b)
	l := n.fwd.Link(2, 1, 2)
	require.NotNil(b, l)
	frames := make([]overlay.Frame, 32)
	for i := range frames {
		frames[i] = overlay.Frame{Data: make([]byte, 1390), Src: 1, Dst: 2}
	}
	b.ReportAllocs()
	for b.Loop() {
		l.Send(frames)
	}
}

package driver

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/rig"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

func TestARPRequestsAreDirected(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		self, b, seen := testbed.ID(testbed.Self), testbed.ID(testbed.NameB), 0
		arp := func(device string, dst, src overlay.MAC, op, sender, target byte, keys ...odp.Key) []translate.Action {
			port := r.Number(device)
			frame := slices.Concat(dst[:], src[:], []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, op},
				src[:], []byte{10, 0, 0, sender}, make([]byte, 6), []byte{10, 0, 0, target})
			keys = append(keys, odp.InPort(port), odp.Ethernet{Src: odp.MAC(src), Dst: odp.MAC(dst)}, odp.TypeARP)
			require.True(t, r.Kernel.Miss(r.Index(), port, frame, odptest.Key(keys...)))
			synctest.Wait()
			return slices.Concat(r.Executed(&seen)...)
		}
		request := func() []translate.Action { return arp("a", testbed.All, testbed.Here1, 1, 1, 2) }
		toB := r.ToTunnel(translate.NewVNI(self, b))
		flooded := []translate.Action{rig.ToPort(r.Number("b")), toB}

		require.Equal(t, flooded, request())
		fromB := odp.Tunnel{ID: uint64(translate.NewVNI(b, self)), Src: rig.FromB.Src, Dst: rig.FromB.Dst, TTL: 64}
		arp("vxlan-6784", testbed.Here1, testbed.AtB, 2, 2, 1, fromB)
		require.Equal(t, []translate.Action{toB}, request(), "the reply has revealed the address")
		require.Equal(t, testbed.AtB, overlay.MAC(r.Kernel.Executed()[seen-1].Packet))
		require.Equal(t, flooded, request(), "a retransmission")
		for k := range r.consistent() {
			require.NotEqual(t, testbed.All, k.MAC, "broadcast ARP must not get a flow")
		}
	})
}

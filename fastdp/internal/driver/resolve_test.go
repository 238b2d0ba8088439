package driver

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

func TestARPIsFloodedBetweenRuns(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		sweeping := func(c *Config) { c.Sweep = time.Second }
		r.stop()
		r.start(sweeping)
		link := r.Mesh()
		self, b := testbed.ID(testbed.Self), testbed.ID(testbed.NameB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.MissFromB(translate.NewVNI(b, self), testbed.Here1, testbed.AtB)
		time.Sleep(2 * time.Second)
		r.Settle()
		arpFlows := func() map[translate.Kind][]translate.Action {
			found := map[translate.Kind][]translate.Action{}
			for k, actions := range r.Flows() {
				if k.IsResolution() {
					found[k.Kind] = actions
				}
			}
			return found
		}
		require.Empty(t, arpFlows())

		toA, toB, toPeer := testbed.ToPort(r.Number("a")), testbed.ToPort(r.Number("b")), r.ToTunnel(translate.NewVNI(self, b))
		link.Close() // the mesh may stop first
		r.stop()
		require.Equal(t, []translate.Action{toB, toPeer}, arpFlows()[translate.KindFromPort])
		require.ElementsMatch(t, []translate.Action{toA, toB}, arpFlows()[translate.KindFlood])
		request := slices.Concat(testbed.All[:], testbed.Here1[:], []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, make([]byte, 20))
		result, err := r.Kernel.Inject("a", request)
		require.NoError(t, err)
		require.Len(t, result.Outputs, 2, "the kernel floods a request by itself")

		r.start(sweeping)
		r.Settle()
		require.Len(t, arpFlows(), 2, "they are adopted")
		r.Mesh()
		time.Sleep(2 * time.Second)
		r.Settle()
		require.Empty(t, arpFlows(), "requests are directed again")
	})
}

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
		flooded := []translate.Action{testbed.ToPort(r.Number("b")), toB}

		require.Equal(t, flooded, request())
		fromB := odp.Tunnel{ID: uint64(translate.NewVNI(b, self)), Src: testbed.FromB.Src, Dst: testbed.FromB.Dst, TTL: 64}
		arp("vxlan-6784", testbed.Here1, testbed.AtB, 2, 2, 1, fromB)
		require.Equal(t, []translate.Action{toB}, request(), "the reply has revealed the address")
		require.Equal(t, testbed.AtB, overlay.MAC(r.Kernel.Executed()[seen-1].Packet))
		require.Equal(t, flooded, request(), "a retransmission")
		for k := range r.consistent() {
			require.NotEqual(t, testbed.All, k.MAC, "broadcast ARP must not get a flow")
		}
	})
}

// withLeaf makes one peer a leaf.
type withLeaf struct {
	overlaytest.Routes
	leaf peer.Name
}

var _ overlay.MeshRoutes = withLeaf{}

func (withLeaf) Sparse() bool    { return false }
func (withLeaf) HasLeaves() bool { return true }

func (r withLeaf) PeerState(name peer.Name) overlay.PeerState {
	return overlay.PeerState{Alive: true, Leaf: name == r.leaf}
}

func TestLeafIsSparedARPRequests(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		routes := testbed.Routes()
		routes.Hops[testbed.NameD] = testbed.NameD
		routes.Floods[testbed.NameD] = []peer.Name{testbed.NameB}
		addrD := testbed.AddrB.Next().Next()
		r.Connect(testbed.NameD, addrD, "fastdp")
		r.Forwarder.SetRoutes(withLeaf{routes, testbed.NameB})
		r.Settle()

		// reachesLeaf sends an ARP request, and reports whether it enters the tunnel to B.
		seen := 0
		reachesLeaf := func(device string, src overlay.MAC, sender, target byte, keys ...odp.Key) bool {
			port := r.Number(device)
			frame := slices.Concat(testbed.All[:], src[:], []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1},
				src[:], []byte{10, 0, 0, sender}, make([]byte, 6), []byte{10, 0, 0, target})
			keys = append(keys, odp.InPort(port), odp.Ethernet{Src: odp.MAC(src), Dst: odp.MAC(testbed.All)}, odp.TypeARP)
			require.True(t, r.Kernel.Miss(r.Index(), port, frame, odptest.Key(keys...)))
			synctest.Wait()

			actions := slices.Concat(r.Executed(&seen)...)
			require.Contains(t, actions, testbed.ToPort(r.Number("b")))
			return slices.ContainsFunc(actions, func(a translate.Action) bool { return a.Outer.Dst == testbed.AddrB })
		}
		vni := translate.NewVNI(testbed.ID(testbed.NameD), testbed.ID(testbed.Self))
		fromD := odp.Tunnel{ID: uint64(vni), Src: addrD, Dst: testbed.SelfAddr, TTL: 64}

		require.True(t, reachesLeaf("a", testbed.Here1, 1, 1), "gratuitous ARP")
		require.True(t, reachesLeaf("vxlan-6784", testbed.AtD, 4, 4, fromD), "gratuitous ARP")
		require.False(t, reachesLeaf("vxlan-6784", testbed.AtD, 4, 1, fromD))
		require.True(t, reachesLeaf("vxlan-6784", testbed.AtD, 4, 1, fromD), "a retransmission")

		for i := range 5 {
			require.Equal(t, i < 3, reachesLeaf("a", testbed.Here1, 1, 99), "request %d for an unknown address", i)
		}
	})
}

// C's frames arrive via B, although this host floods them to B.
func TestStrayFrameIsDeliveredButNotFlooded(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		var seen int
		r.Executed(&seen)

		fromC, atC := translate.NewVNI(testbed.ID(testbed.NameC), testbed.ID(testbed.Self)), overlay.MAC{2, 0, 0, 0, 0xc, 1}
		for _, dst := range []overlay.MAC{testbed.All, testbed.AtD, testbed.Here1} {
			r.MissFromB(fromC, dst, atC)
			r.Settle()
		}

		require.Equal(t, [][]translate.Action{{testbed.ToPort(r.Number("a"))}}, r.Executed(&seen))
		_, learned := r.Forwarder.Station(atC)
		require.False(t, learned)
	})
}

// The leaf C has this host as its uplink, and sends its frames on a detour via B.
func TestDetourOfLeafGetsAFlow(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Forwarder.SetRoutes(withLeaf{testbed.Routes(), testbed.NameC})
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()

		fromC, atC := translate.NewVNI(testbed.ID(testbed.NameC), testbed.ID(testbed.Self)), overlay.MAC{2, 0, 0, 0, 0xc, 1}
		before := len(r.Flows())
		r.MissFromB(fromC, testbed.Here1, atC)
		r.Settle()

		require.Greater(t, len(r.Flows()), before)
		at, _ := r.Forwarder.Station(atC)
		require.Equal(t, testbed.NameC, at)
	})
}

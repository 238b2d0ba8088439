package nodetest_test

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// attachWithin creates the namespace of a request, and attaches it with a timeout.
func attachWithin(t *testing.T, limit time.Duration, h *nodetest.Host, n *node.Node, r node.Request) error {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()

	h.AddNetNS(r.NetNS)
	_, err := n.Attach(ctx, r)
	return err
}

func TestFirstHostAttachesBeforeItsPeerExists(t *testing.T) {
	const self, later peer.Name = 0x020000000001, 0x020000000002

	ring := func(b ipam.Bootstrap) ipam.Config {
		return ipam.Config{Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: b}
	}
	static := []netip.Prefix{netip.MustParsePrefix("10.99.0.1/24")}
	named := node.Request{ID: "job", NetNS: "job"}

	for variant, tt := range map[string]struct {
		ipam    ipam.Config
		request node.Request
		within  time.Duration // zero if the request has to wait for the peer
	}{
		"quorum of one":      {ring(ipam.Consensus(1)), named, 6 * time.Second},
		"random ID":          {ring(ipam.Consensus(1)), node.Request{NetNS: "/run/netns/job"}, time.Second},
		"seed":               {ring(ipam.Seed(self, later)), named, 11 * time.Second},
		"no range":           {ipam.Config{}, node.Request{NetNS: "job", Addresses: static}, 6 * time.Second},
		"no range, but ID":   {ipam.Config{}, node.Request{ID: "job", NetNS: "job", Addresses: static}, 0},
		"second seed":        {ring(ipam.Seed(self-1, self)), named, 0},
		"second seed, no ID": {ring(ipam.Seed(self-1, self)), node.Request{NetNS: "job"}, 11 * time.Second},
		"no seed, no ID":     {ring(ipam.Seed(later)), node.Request{NetNS: "job"}, 0},
		"another host seeds": {ring(ipam.Seed(later)), named, 0},
		"quorum of two":      {ring(ipam.Consensus(2)), named, 0},
	} {
		t.Run(variant, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := nodetest.NewNetwork(t, time.Millisecond).Host("first")
				n, err := h.Join(t.Context(), node.Config{Password: "secret", Peers: []string{"later"}, Tune: func(s *node.Settings) {
					s.Mesh.Name = self
					s.IPAM = tt.ipam
				}})
				require.NoError(t, err)

				if tt.within == 0 {
					require.ErrorContains(t, attachWithin(t, time.Minute, h, n, tt.request), "never reached its peers")
					return
				}
				require.NoError(t, attachWithin(t, tt.within, h, n, tt.request))
			})
		})
	}
}

func TestFirstAttachBesideWeaveNet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := nodetest.NewNetwork(t, time.Millisecond)

		// The stand-in owns the whole range, and has neither the protocol extensions nor the node's channels.
		router, err := mesh.New(mesh.Config{
			Name: 1, NoDeltas: true, Password: []byte("secret"), MinSecurity: mesh.SecurityLegacy,
			Network: network.Host("weave").TCP(), Listen: netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort),
		})
		require.NoError(t, err)
		allocator, err := ipam.New(ipam.Config{Bus: router, Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: ipam.Seed(1), Store: new(ipam.MemStore)})
		require.NoError(t, err)
		go func() { _ = router.Run(t.Context()) }()
		go func() { _ = allocator.Run(t.Context()) }()
		time.Sleep(time.Minute)

		h := network.Host("new")
		for _, id := range []string{"first-start", "second-start"} {
			n, err := h.Join(t.Context(), node.Config{Password: "secret", Peers: []string{"weave"}, Tune: func(s *node.Settings) {
				s.Mesh.MinSecurity = mesh.SecurityLegacy
			}})
			require.NoError(t, err)

			began := time.Now()
			require.NoError(t, attachWithin(t, time.Minute, h, n, node.Request{ID: id, NetNS: id}))
			require.NoError(t, n.Parts().Networks.WaitSync(t.Context()))
			require.Less(t, time.Since(began), 500*time.Millisecond, id)

			require.NoError(t, n.Close())
			time.Sleep(5 * time.Second)
		}
	})
}

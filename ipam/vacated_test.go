package ipam_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// Each vacated subnet ends up on one host, and every host gets some. Subnets that are still needed stay spread.
func TestVacatedSubnetsAreGathered(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{}, func(t *testing.T, w *world) {
		var hosts []*node
		for i := 1; i <= 3; i++ {
			hosts = append(hosts, w.start(i, func(c *ipam.Config) { c.Bootstrap = ipam.Consensus(3) }))
		}
		w.allocate(hosts[0], "first")
		var subnets []netip.Prefix
		for i := range 20 {
			subnets = append(subnets, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 33, byte(i), 0}), 24))
		}
		spread := func(subnets []netip.Prefix) {
			for _, h := range hosts {
				h.Spread(subnets)
			}
			w.pass(5 * time.Minute)
		}
		spread(subnets)
		listed, used, vacated := subnets[0], subnets[1], subnets[2:]
		_, err := hosts[1].Allocate(w.within(time.Minute), "member", used)
		require.NoError(t, err)
		tokens := len(hosts[0].Status().Entries)

		spread([]netip.Prefix{listed})
		require.Greater(t, len(ownersIn(hosts[0], listed)), 1)
		require.Greater(t, len(ownersIn(hosts[0], used)), 1)
		keepers := map[peer.Name]bool{}
		for _, subnet := range vacated {
			owners := ownersIn(hosts[0], subnet)
			require.Len(t, owners, 1, subnet)
			keepers[owners[0]] = true
		}
		require.Len(t, keepers, len(hosts))
		settled := hosts[0].Status().Entries
		require.Len(t, settled, tokens)

		w.pass(10 * time.Minute)
		inSubnets := slices.IndexFunc(settled, func(e ipam.Entry) bool { return e.Token == "10.33.20.0" }) // large ranges may be balanced
		require.Equal(t, settled[:inSubnets], hosts[0].Status().Entries[:inSubnets], "subnets keep moving")
	})
}

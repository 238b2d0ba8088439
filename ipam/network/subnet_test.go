package network

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// firstSubnets returns the first n subnets that a founder chooses in a cluster whose founders own equal shares.
func firstSubnets(standard netip.Prefix, founders []peer.Name, founder, n int) (list []netip.Prefix) {
	var ring []ipam.Range
	size := uint64(1) << (32 - standard.Bits()) / uint64(len(founders))
	for i, p := range founders {
		ring = append(ring, ipam.Range{Start: fromNumber(number(standard.Addr()) + uint64(i)*size), Size: size, Free: size, Peer: p})
	}
	own := func(p peer.Name) bool { return p == founders[founder] }
	for range n {
		list = append(list, chooseSubnet(ring, founders, own, func(ipam.Range) bool { return true }, standard, list))
	}
	return list
}

func TestClustersChooseDifferentSubnets(t *testing.T) {
	const clusters = 200
	standard, range6 := netip.MustParsePrefix("10.32.0.0/12"), netip.MustParsePrefix("fd00:1::/48")
	for _, size := range []int{1, 2, 4} {
		users, collisions := map[netip.Prefix]int{}, 0
		for c := range clusters {
			var founders []peer.Name
			for i := range size {
				founders = append(founders, peer.Name(1+c*size+i))
			}
			list := firstSubnets(standard, founders, 0, 2)
			require.Equal(t, number(list[0].Addr())-256, number(list[1].Addr()), "the networks of a host are adjacent")
			require.GreaterOrEqual(t, list[0].Addr().As4()[2], byte(128), "people choose low subnets")
			subnet6 := chooseSubnet6(range6, list[0], nil)
			require.Equal(t, users[list[0]], users[subnet6], "IPv6 subnets collide only if IPv4 subnets do")
			collisions += users[list[0]]
			users[list[0]]++
			users[subnet6]++
		}
		// A founder has 2,048/size starting points.
		expected := clusters * (clusters - 1) / 2 * size / 2048
		require.Less(t, collisions, 2*expected, "%d founders", size)
	}
}

func TestSearchWrapsAround(t *testing.T) {
	for founder := range 2 {
		list := firstSubnets(netip.MustParsePrefix("10.32.0.0/24"), []peer.Name{1, 2}, founder, 9)
		for _, p := range list[:8] {
			require.EqualValues(t, founder, p.Addr().As4()[3]/128, "%v lies in the founder's half", p)
		}
		require.Zero(t, list[8])
	}
}

package diagnose

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

func TestDefaultWorkloadInTheSubnetOfANetwork(t *testing.T) {
	prefix := netip.MustParsePrefix
	yielded := network.Network{ID: "1", Name: "old", Subnet: prefix("10.32.1.0/24")}
	shop := network.Network{ID: "2", Name: "shop", Subnet: prefix("10.32.0.0/23"), Subnet6: prefix("fd00:1::/64")}
	s := Snapshot{
		IPAM:     &ipam.Status{DefaultSubnet: "10.32.0.0/12"},
		Networks: &network.Status{Networks: []network.Network{yielded, shop}, Yielded: []network.Network{yielded}},
		Workloads: []Workload{
			{Name: "inside", Addresses: []netip.Prefix{prefix("10.32.1.7/12"), prefix("fd00:1::7/48")}},
			{Name: "outside", Addresses: []netip.Prefix{prefix("10.32.2.7/12")}},
			{Name: "member", Network: "shop", Addresses: []netip.Prefix{prefix("10.32.1.8/23")}},
		},
	}

	list := s.sharedSubnets()
	require.Len(t, list, 2)
	for _, p := range list {
		require.Equal(t, "inside", p.Subject)
		require.Contains(t, p.Text, "is in network shop")
	}
	require.Equal(t, "subnet 10.32.0.0/23 of network shop", s.describeSubnet(shop.Subnet))
}

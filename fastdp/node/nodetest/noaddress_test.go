package nodetest_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
)

func TestNoAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		bare := c.attach("a", node.Request{ID: "job", NoAddress: true})
		require.Empty(t, bare.Addresses)

		require.NoError(t, c.nodes["a"].Close())
		c.join("a")

		lease := []netip.Prefix{netip.MustParsePrefix("10.88.0.10/24")}
		w, err := c.nodes["a"].Attach(t.Context(), node.Request{NetNS: "job", Addresses: lease})
		require.NoError(t, err)
		require.Equal(t, lease, w.Addresses)
		require.Equal(t, bare.MAC, w.MAC)

		// The previous lease has ended, so the grace period must not bring its address back.
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "job"))
		w, err = c.nodes["a"].Attach(t.Context(), node.Request{ID: "job", NetNS: "job", NoAddress: true})
		require.NoError(t, err)
		require.Empty(t, w.Addresses)
	})
}

func TestNoAddressRefused(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.Host("a").AddNetNS("job")

		for _, tt := range []struct {
			request node.Request
			says    string
		}{
			{node.Request{Subnet: netip.MustParsePrefix("10.32.1.0/24")}, "subnet"},
			{node.Request{Keep: true}, "kept workload"},
			{node.Request{Service: "app"}, "service"},
			{node.Request{Routes: node.ExitRoutes}, "default route"},
			{node.Request{Network: "shop"}, "named network"},
			{node.Request{AllowFrom: &allow.List{}}, "access rules"},
			{node.Request{AllowTo: &allow.List{}}, "access rules"},
		} {
			r := tt.request
			r.NetNS = "job"
			r.NoAddress = true

			_, err := c.nodes["a"].Attach(t.Context(), r)
			require.ErrorIs(t, err, node.ErrUnsupported)
			require.ErrorContains(t, err, tt.says)
			require.Empty(t, c.nodes["a"].Workloads())
		}
	})
}

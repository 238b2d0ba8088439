package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
)

var (
	floatingAddress = netip.MustParsePrefix("10.32.0.200/32")
	nestedSubnet    = netip.MustParsePrefix("10.32.5.0/24")
)

func TestAllowedAddressesAreReplacedOnlyOnRequest(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		after := func(list []netip.Prefix) []netip.Prefix {
			w := c.attach("a", node.Request{ID: "lb", AllowAddresses: list})
			require.Equal(t, w.AllowAddresses, c.Host("a").Interfaces("lb")[0].AllowAddresses)
			return w.AllowAddresses
		}
		both := []netip.Prefix{floatingAddress, nestedSubnet}
		require.Equal(t, both, after([]netip.Prefix{nestedSubnet, floatingAddress, nestedSubnet}))

		c.Host("a").Crash()
		c.join("a")
		require.Equal(t, both, after(nil))
		require.Equal(t, both[:1], after(both[:1]))
		require.Empty(t, after([]netip.Prefix{}))
	})
}

func TestAllowedAddressesMoveWithTheWorkload(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		list := []netip.Prefix{floatingAddress}
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, AllowAddresses: list})
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "vm"))
		synctest.Sleep(time.Second)

		require.Equal(t, list, c.attach("b", node.Request{ID: "vm", TAP: true, Resume: true}).AllowAddresses)
	})
}

func TestAllowedAddressesAreChecked(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("a", node.Request{ID: "job", AllowTo: &allow.List{}})
		for cause, p := range map[string]netip.Prefix{
			"is ambiguous":             netip.MustParsePrefix("10.32.0.200/12"),
			"invalid allowed address":  {},
			"cannot have access rules": floatingAddress, // the list would not know that source
		} {
			_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "job", NetNS: "job", AllowAddresses: []netip.Prefix{p}})
			require.ErrorContains(t, err, cause)
			require.Empty(t, c.Host("a").Interfaces("job")[0].AllowAddresses)
		}
	})
}

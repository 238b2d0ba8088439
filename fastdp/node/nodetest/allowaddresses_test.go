package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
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

// dropGuards turns the records of a stopped node into records of release 0.9.
func dropGuards(t *testing.T, dir string) {
	s, err := store.Open(nodeext.Prefix(dir + "/"))
	require.NoError(t, err)
	defer s.Close()

	attachments, err := s.Attachments()
	require.NoError(t, err)
	for _, att := range attachments {
		att.Guarded = false
		require.NoError(t, s.PutAttachments(att))
	}
}

// TestGuestKeepsItsGuardsUntilItRestarts drains a hypervisor, as a rolling upgrade does.
func TestGuestKeepsItsGuardsUntilItRestarts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		guarded := func(host string) bool {
			devices := c.Host(host).Interfaces("")
			require.Len(t, devices, 1)
			return !devices[0].NoDefaultGuards
		}
		warns := func() bool {
			synctest.Sleep(time.Minute)
			return len(c.subjects("c", problem.RulesSpoofable)) > 0
		}
		c.attach("c", node.Request{ID: "db", AllowFrom: mustParse(t, "vm")})
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Names: []string{"vm"}})

		c.Host("a").Crash()
		dropGuards(t, c.Host("a").Dir())
		c.join("a")
		require.True(t, warns())

		c.migrate("vm", "b")
		require.False(t, guarded("b"))
		require.True(t, warns())

		require.NoError(t, c.nodes["b"].Unplug(t.Context(), "vm"))
		c.attach("b", node.Request{ID: "vm", TAP: true, Resume: true})
		require.True(t, guarded("b"))

		c.migrate("vm", "a")
		require.True(t, guarded("a"))
		require.False(t, warns())
	})
}

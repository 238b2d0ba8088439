package firewall_test

import (
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestRemoveWeaveNetRules removes the chains of Weave Net from both variants of iptables, with the rules that jump to them, and
// no others.
func TestRemoveWeaveNetRules(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	require.NoError(t, h.Do(func() error {
		expose := &nftables.Chain{Name: "WEAVE-EXPOSE", Table: filterTable}
		policy := &nftables.Chain{Name: "WEAVE-NPC-DEFAULT", Table: filterTable}
		nft(t, func(c *nftables.Conn) {
			c.AddTable(filterTable)
			c.AddChain(forwardChain)
			c.AddChain(expose)
			c.AddRule(&nftables.Rule{Table: filterTable, Chain: forwardChain, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: expose.Name}}})
		})
		addOthers(t, false, "eth7")
		require.NoError(t, firewall.AddLegacy("weave", "eth7"))
		legacy, err := firewall.Legacy()
		require.NoError(t, err)
		require.Equal(t, []string{">", ">weave", "weave>weave", "eth7>", ">", ">", ">WEAVE-EXPOSE", ">", ">ERROR"}, legacy)

		found, err := firewall.RemoveWeaveNetRules("weave")
		require.NoError(t, err)
		require.Equal(t, firewall.WeaveNetRules{Removed: []string{"filter WEAVE-EXPOSE", "filter WEAVE-EXPOSE"}}, found)
		require.Equal(t, []string{""}, commentsOf(t))
		legacy, err = firewall.Legacy()
		require.NoError(t, err)
		require.Equal(t, []string{">", "eth7>", ">", ">", ">ERROR"}, legacy)

		nft(t, func(c *nftables.Conn) { c.AddChain(policy) })
		found, err = firewall.RemoveWeaveNetRules("weave")
		require.NoError(t, err)
		require.Equal(t, firewall.WeaveNetRules{Policy: true}, found)
		return nil
	}))
}

// TestRemoveWeaveNetPolicy removes the chains and sets of the policy controller, with the rules that drop what leaves by the bridge,
// and no others.
func TestRemoveWeaveNetPolicy(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	require.NoError(t, h.Do(func() error {
		removed, err := firewall.RemoveWeaveNetPolicy("weave")
		require.NoError(t, err)
		require.Empty(t, removed)

		leaves := func(bridge string, rest ...expr.Any) *nftables.Rule {
			name := []expr.Any{&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, &expr.Cmp{Register: 1, Data: append([]byte(bridge), 0)}}
			return &nftables.Rule{Table: filterTable, Chain: forwardChain, Exprs: append(name, rest...)}
		}
		drop, count := &expr.Verdict{Kind: expr.VerdictDrop}, &expr.Counter{}
		nft(t, func(c *nftables.Conn) {
			c.AddTable(filterTable)
			c.AddChain(forwardChain)
			c.AddChain(&nftables.Chain{Name: "WEAVE-NPC", Table: filterTable})
			c.AddRule(leaves("weave", count, &expr.Verdict{Kind: expr.VerdictJump, Chain: "WEAVE-NPC"}))
			c.AddRule(leaves("weave", count, &expr.Log{Key: 1 << unix.NFTA_LOG_GROUP, Group: 86}))
			c.AddRule(leaves("weave", count, drop))
			c.AddRule(leaves("eth7", count, drop))
		})

		// Our rules accept all traffic within the bridge, so they must stay below the controller's rules.
		_, err = firewall.Ensure(firewall.Rules{Bridge: "weave"})
		require.NoError(t, err)
		nft(t, func(c *nftables.Conn) {
			rules, err := c.GetRules(filterTable, forwardChain)
			require.NoError(t, err)
			require.Equal(t, 3, slices.IndexFunc(rules, func(r *nftables.Rule) bool { return r.UserData != nil }))
		})
		require.NoError(t, firewall.Remove("weave"))

		require.NoError(t, firewall.AddLegacyPolicy("weave", "eth7"))
		for _, set := range []string{"weave-b", "weave-c", "weaver-no-masq-local"} {
			require.NoError(t, netlink.IpsetCreate(set, "hash:ip", netlink.IpsetCreateOptions{}))
		}

		removed, err = firewall.RemoveWeaveNetPolicy("weave")
		require.NoError(t, err)
		require.ElementsMatch(t, []string{"filter WEAVE-NPC", "filter WEAVE-NPC", "set weave-b", "set weave-c"}, removed)
		legacy, err := firewall.Legacy()
		require.NoError(t, err)
		require.Equal(t, []string{">", ">eth7", ">", ">", ">ERROR"}, legacy)
		nft(t, func(c *nftables.Conn) {
			rules, err := c.GetRules(filterTable, forwardChain)
			require.NoError(t, err)
			require.Len(t, rules, 1)
		})
		_, err = netlink.IpsetList("weaver-no-masq-local")
		return err
	}))
}

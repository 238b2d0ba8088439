package firewall_test

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// TestExplicitDenialsHold gives the host's FORWARD chain a rule that denies connections from the server
// to the container, and a default that denies everything. Only the default may be overridden, whether the
// host's rules were there first or not.
func TestExplicitDenialsHold(t *testing.T) {
	const deny = "ip saddr 192.0.2.2 ct state new counter drop;"
	h, server, c := outside(t)
	addRoute(t, server, "10.32.0.0/12", "192.0.2.1")
	f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}
	for name, chains := range map[string]string{
		"policy":       "chain FORWARD { " + deny + " }",
		"final reject": "chain FORWARD { " + deny + " counter log; counter reject; }",
		"final jump":   "chain refuse { limit rate 1/hour log; drop; }; chain FORWARD { " + deny + " jump refuse; }",
		"verdict map":  "chain FORWARD { ct state new ip saddr vmap { 192.0.2.2 : drop }; }",
		"like ufw": "chain user { " + deny + " }; chain ufw-after-logging-forward { }; chain ufw-reject-forward { reject; };" +
			"chain FORWARD { jump user; jump ufw-after-logging-forward; jump ufw-reject-forward; }",
	} {
		for _, oursFirst := range []bool{true, false} {
			t.Log(name, oursFirst)
			nfttest.Run(t, h.Namespace, "flush ruleset")
			within(t, h, func() {
				if dropForwarded(t); oursFirst {
					ensure(t, f)
				}
			})
			nfttest.Run(t, h.Namespace, "table ip filter { "+chains+"; }")
			within(t, h, func() {
				ensure(t, f)
				require.Equal(t, firewall.Result{}, ensure(t, f), "the rules have settled")
			})
			requireCaller(t, "10.32.0.1", c, server.Namespace, "192.0.2.2")
			requireUnreachable(t, server.Namespace, c, "10.32.0.1")
		}
	}

	nfttest.Run(t, h.Namespace, "insert rule ip filter FORWARD drop")
	within(t, h, func() { ensure(t, f) })
	requireUnreachable(t, c, server.Namespace, "192.0.2.2") // our rules never move up

	f.Exposed = append(f.Exposed, netip.MustParsePrefix("10.50.0.1/16"))
	within(t, h, func() { ensure(t, f) })
	require.Regexp(t, `hook forward.*\s+drop\n`, nfttest.Run(t, h.Namespace, "list chain ip filter FORWARD"), "new rules go below it too")
}

// TestSavedFirewall saves and loads the rules for every option.
func TestSavedFirewall(t *testing.T) {
	t.Run("as installed", testSavedFirewall)
	t.Run("without iptables", func(t *testing.T) {
		firewall.HideExtensions(t)
		testSavedFirewall(t)
	})
}

func testSavedFirewall(t *testing.T) {
	h, server, c := outside(t)
	addRoute(t, server, "10.32.0.0/12", "192.0.2.1")
	nfttest.Run(t, h.Namespace, "table ip6 filter { chain FORWARD { type filter hook forward priority 0; ct state invalid drop; }; }")
	f := firewall.Rules{
		Bridge: "weave", Masquerade: true, Isolated: "docker0", PeerPort: 6783,
		Exposed: []netip.Prefix{prefix(9), netip.MustParsePrefix("10.50.0.1/16"), netip.MustParsePrefix("fd00:1::1/64"), netip.MustParsePrefix("fd00:2::1/61")},
		Local:   []netip.Addr{netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("fd00:1::2")},
	}
	odd := f
	odd.Bridge, odd.Exposed = "br+1@x", f.Exposed[1:]
	within(t, h, func() { ensure(t, f); ensure(t, odd) })
	saved := nfttest.Reload(t, h.Namespace)
	require.Len(t, regexp.MustCompile(`oifname "\S+" ct state \S+ counter`).FindAllString(saved, -1), 4, saved)
	for range 2 { // with the loaded rules, and with the rules that replace them
		requireCaller(t, "192.0.2.1", c, server.Namespace, "192.0.2.2")
		requireCaller(t, "192.0.2.2", server.Namespace, c, "10.32.0.1")
		within(t, h, func() { ensure(t, f) })
	}
	within(t, h, func() { require.Zero(t, ensure(t, f).Removed) })
	within(t, h, func() {
		require.NoError(t, firewall.Remove(f.Bridge))
		require.NoError(t, firewall.Remove(odd.Bridge))
	})
	require.NotContains(t, nfttest.Run(t, h.Namespace, "list ruleset"), "overweave")
}

// TestRulesSuitTheHostsTool hides iptables' files, as a container does. The rules must still use
// iptables' match in every chain that iptables has written.
func TestRulesSuitTheHostsTool(t *testing.T) {
	firewall.HideExtensions(t)
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	within(t, h, func() {
		usesMatch := func() bool {
			ensure(t, firewall.Rules{Bridge: "weave"})
			return slices.ContainsFunc(filterDump(t), func(rule string) bool {
				return strings.Contains(rule, "overweave") && strings.Contains(rule, `"conntrack"`)
			})
		}
		dropForwarded(t)
		require.False(t, usesMatch(), "an empty chain")
		addOthers(t, false, "x")
		require.False(t, usesMatch(), "a rule that both programs can write")
		nft(t, func(c *nftables.Conn) {
			c.AddRule(jump(c.AddChain(&nftables.Chain{Name: "DOCKER-USER", Table: filterTable}).Name))
		})
		require.True(t, usesMatch(), "Docker has started")
		nft(t, func(c *nftables.Conn) {
			c.AddRule(&nftables.Rule{Table: filterTable, Chain: forwardChain, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}})
		})
		require.False(t, usesMatch(), "a rule that only nft can write")
	})
}

// withIptables returns a command that runs in a host, with Debian's iptables in its PATH.
func withIptables(t *testing.T, h *lab.Host, args ...string) *lab.Cmd {
	root := labtest.RequirePath(t, toolbox.Firewalls(), "root")
	return h.Command(t.Context(), "unshare", append([]string{"--root", root, "/usr/bin/env", "-i", "PATH=/usr/sbin"}, args...)...)
}

// TestIptablesListsBareChain uses a chain in which iptables has only set the policy.
func TestIptablesListsBareChain(t *testing.T) {
	labtest.Heavy(t)
	firewall.HideExtensions(t)
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	run := func(args ...string) string {
		out, err := withIptables(t, h, args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	run("iptables", "-P", "FORWARD", "DROP")
	run("ip6tables", "-P", "FORWARD", "DROP")
	within(t, h, func() { ensure(t, firewall.Rules{Bridge: "weave"}) })
	require.Contains(t, run("iptables", "-S"), "-o weave -m conntrack --ctstate RELATED,ESTABLISHED")
	require.Equal(t, 1, strings.Count(run("ip6tables", "-S"), "-i weave"), "only bridged IPv6 traffic is accepted")
}

// TestBridgedIPv6 checks that the containers' own IPv6 passes a host that has no IPv6 on the overlay.
func TestBridgedIPv6(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	within(t, h, func() {
		nft(t, func(c *nftables.Conn) {
			chain := *forwardChain
			chain.Table, chain.Policy = c.AddTable(&nftables.Table{Name: "filter", Family: nftables.TableFamilyIPv6}), new(nftables.ChainPolicyDrop)
			c.AddChain(&chain)
		})
		require.Equal(t, []string{"-i weave -o weave -j ACCEPT"}, ensure(t, firewall.Rules{Bridge: "weave"}).Added)
		require.Len(t, ensure(t, firewall.Rules{Bridge: "weave", IPv6: true}).Added, 2)
		require.Equal(t, 2, ensure(t, firewall.Rules{Bridge: "weave"}).Removed, "the rules for routed traffic")
	})
}

package firewall_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// addOthers adds a rule of another program without effect to the chain.
func addOthers(t *testing.T, first bool, name string) {
	rule := &nftables.Rule{Table: filterTable, Chain: forwardChain, Exprs: []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Cmp{Register: 1, Data: append([]byte(name), 0)}, &expr.Counter{},
	}}
	nft(t, func(c *nftables.Conn) {
		if first {
			c.InsertRule(rule)
		} else {
			c.AddRule(rule)
		}
	})
}

// filterDump lists all rules with chain, handle, comment and expressions, but without counters.
func filterDump(t *testing.T) (list []string) {
	t.Helper()
	conn, err := nftables.New()
	require.NoError(t, err)
	tables, err := conn.ListTables()
	require.NoError(t, err)
	for _, table := range tables {
		list = append(list, "table "+table.Name)
	}
	chains, err := conn.ListChains()
	require.NoError(t, err)
	for _, chain := range chains {
		list = append(list, "chain "+chain.Name)
		rules, err := conn.GetRules(chain.Table, chain)
		require.NoError(t, err)
		for _, r := range rules {
			text := fmt.Sprintf("%s %s %d %q", chain.Table.Name, chain.Name, r.Handle, r.UserData)
			for _, e := range r.Exprs {
				if _, counter := e.(*expr.Counter); !counter {
					b, err := json.Marshal(e)
					require.NoError(t, err)
					text += fmt.Sprintf(" %T%s", e, b)
				}
			}
			list = append(list, text)
		}
	}
	return list
}

// commentsOf returns the bridge of each rule in the chain, from the top, and "" for rules of other programs.
func commentsOf(t *testing.T, bridges ...string) (list []string) {
	t.Helper()
	conn, err := nftables.New()
	require.NoError(t, err)
	rules, err := conn.GetRules(filterTable, forwardChain)
	require.NoError(t, err)
	for _, r := range rules {
		i := slices.IndexFunc(bridges, func(b string) bool { return strings.Contains(string(r.UserData), "overweave "+b+"\x00") })
		if i < 0 {
			list = append(list, "")
		} else {
			list = append(list, bridges[i])
		}
	}
	return list
}

// TestRulesOfOthersStay compares handles, which would change if a rule were removed and created again.
func TestRulesOfOthersStay(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	within(t, h, func() {
		dropForwarded(t)
		for _, name := range []string{"x", "y", "z"} {
			addOthers(t, false, name)
		}
		before := filterDump(t)
		first := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}, Masquerade: true}
		second := firewall.Rules{Bridge: "weave2", Exposed: []netip.Prefix{netip.MustParsePrefix("10.50.0.1/16")}, Masquerade: true}
		require.Equal(t, []string{
			"-m physdev --physdev-is-bridged -m conntrack ! --ctstate DNAT -j RETURN",
			"-s 10.32.0.0/12 -d 224.0.0.0/4 -j RETURN", "-s 10.32.0.0/12 ! -d 10.32.0.0/12 -j MASQUERADE",
			"! -s 10.32.0.0/12 -d 10.32.0.0/12 -j MASQUERADE",
			"-i weave -o weave -j ACCEPT", "-o weave -d 10.32.0.0/12 -j ACCEPT", "-i weave ! -o weave -j ACCEPT",
			"-o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
		}, ensure(t, first).Added)
		require.Equal(t, []string{"weave", "weave", "weave", "weave", "", "", ""}, commentsOf(t, "weave"))
		one := filterDump(t)
		require.Subset(t, one, before)
		for range 3 {
			done := ensure(t, first)
			require.Empty(t, done.Added)
			require.Zero(t, done.Removed)
		}
		require.Equal(t, one, filterDump(t))

		require.Len(t, ensure(t, second).Added, 8)
		require.Subset(t, filterDump(t), one)
		addOthers(t, true, "w")
		both := filterDump(t)
		require.Empty(t, ensure(t, first).Added, "rules of other programs may stand above ours")
		require.Empty(t, ensure(t, second).Added)
		require.Equal(t, both, filterDump(t))

		require.NoError(t, firewall.Remove("weave"))
		require.Empty(t, ensure(t, second).Added)
		require.Equal(t, []string{"", "weave2", "weave2", "weave2", "weave2", "", "", ""}, commentsOf(t, "weave", "weave2"))
		require.NoError(t, firewall.Remove("weave2"))
		require.NoError(t, firewall.Remove("weave2"))
		after := filterDump(t)
		require.Len(t, after, len(before)+1)
		require.Subset(t, after, before)
	})
}

// TestRulesAreRepaired changes the rules in several ways.
func TestRulesAreRepaired(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	rules := func() []*nftables.Rule {
		conn, err := nftables.New()
		require.NoError(t, err)
		list, err := conn.GetRules(filterTable, forwardChain)
		require.NoError(t, err)
		return list
	}
	within(t, h, func() {
		f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}, Masquerade: true}
		require.Len(t, ensure(t, f).Added, 4, "there is no chain to accept in")
		dropForwarded(t)
		require.Len(t, ensure(t, f).Added, 4)

		ours := rules()
		nft(t, func(c *nftables.Conn) { c.FlushChain(forwardChain) })
		require.Len(t, ensure(t, f).Added, 4)

		copied := *ours[0]
		copied.Handle, copied.Position = 0, 0
		nft(t, func(c *nftables.Conn) { c.AddRule(&copied) })
		done := ensure(t, f)
		require.Empty(t, done.Added)
		require.Equal(t, 1, done.Removed)

		weak := rules()[slices.IndexFunc(rules(), func(r *nftables.Rule) bool {
			_, match := r.Exprs[2].(*expr.Match)
			_, ct := r.Exprs[2].(*expr.Ct)
			return match || ct
		})]
		weak.Exprs = slices.Delete(weak.Exprs, 2, len(weak.Exprs)-2) // the test of the connection state
		nft(t, func(c *nftables.Conn) { c.ReplaceRule(weak) })
		done = ensure(t, f)
		require.Equal(t, []string{"-o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"}, done.Added)
		require.Equal(t, 1, done.Removed)

		restored := rules()[0] // by iptables, which makes an expression of the comment
		comment := xt.Comment("overweave weave")
		restored.UserData = nil
		restored.Exprs = slices.Insert(restored.Exprs, 0, expr.Any(&expr.Match{Name: "comment", Info: &comment}))
		nft(t, func(c *nftables.Conn) { c.ReplaceRule(restored) })
		require.Empty(t, ensure(t, f).Added)

		table := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "overweave-weave"}
		more := f
		more.Exposed = append(more.Exposed, netip.MustParsePrefix("10.50.0.1/16"))
		require.Len(t, ensure(t, more).Added, 4)
		require.Empty(t, ensure(t, more).Added)
		require.Equal(t, 4, ensure(t, f).Removed)
		require.Zero(t, ensure(t, f).Removed)
		nft(t, func(c *nftables.Conn) { c.FlushTable(table) })
		require.Len(t, ensure(t, f).Added, 4)
		nft(t, func(c *nftables.Conn) { c.DelTable(table) })
		require.Len(t, ensure(t, f).Added, 4)
		nft(t, func(c *nftables.Conn) { c.FlushRuleset() })
		require.Len(t, ensure(t, f).Added, 4)
		require.NoError(t, firewall.Remove("weave"))
		require.Empty(t, filterDump(t))
	})
}

// jump returns a rule that jumps to a chain.
func jump(to string) *nftables.Rule {
	return &nftables.Rule{Table: filterTable, Chain: forwardChain, Exprs: []expr.Any{
		&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictJump, Chain: to},
	}}
}

// chainOrder lists the rules of the chain from the top: "ours", the target of a jump, or "-".
func chainOrder(t *testing.T) (list []string) {
	t.Helper()
	conn, err := nftables.New()
	require.NoError(t, err)
	rules, err := conn.GetRules(filterTable, forwardChain)
	require.NoError(t, err)
	for i, ours := range commentsOf(t, "weave") {
		name := "-"
		if ours != "" {
			name = "ours"
		}
		for _, e := range rules[i].Exprs {
			if v, ok := e.(*expr.Verdict); ok && v.Chain != "" {
				name = v.Chain
			}
		}
		if len(list) == 0 || list[len(list)-1] != name {
			list = append(list, name)
		}
	}
	return list
}

// TestRulesGoBelowPolicies checks that traffic dropped by policies of Kubernetes or by users of Docker stays dropped, regardless
// of the order of creation.
func TestRulesGoBelowPolicies(t *testing.T) {
	policies := []string{"DOCKER-USER", "KUBE-FORWARD"}
	for name, tt := range map[string]struct{ before, above, want []string }{
		"empty chain":           {nil, nil, []string{"ours"}},
		"leading jumps":         {[]string{"KUBE-FORWARD", "DOCKER-USER"}, nil, []string{"KUBE-FORWARD", "DOCKER-USER", "ours"}},
		"others below":          {[]string{"DOCKER-USER", "DOCKER-FORWARD", "KUBE-FORWARD"}, nil, []string{"DOCKER-USER", "ours", "DOCKER-FORWARD", "KUBE-FORWARD", "ours"}},
		"others at the top":     {[]string{"DOCKER-FORWARD", "DOCKER-USER"}, nil, []string{"ours", "DOCKER-FORWARD", "DOCKER-USER", "ours"}},
		"jumps that come later": {[]string{"DOCKER-FORWARD"}, policies, []string{"DOCKER-USER", "KUBE-FORWARD", "ours", "DOCKER-FORWARD", "ours"}},
	} {
		t.Run(name, func(t *testing.T) {
			h, err := labtest.New(t).Host("a")
			require.NoError(t, err)
			within(t, h, func() {
				dropForwarded(t)
				nft(t, func(c *nftables.Conn) {
					for _, to := range append(policies, "DOCKER-FORWARD") {
						c.AddChain(&nftables.Chain{Name: to, Table: filterTable})
					}
					for _, to := range tt.before {
						c.AddRule(jump(to))
					}
				})
				f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}
				require.Len(t, ensure(t, f).Added, 4)
				nft(t, func(c *nftables.Conn) {
					for _, to := range slices.Backward(tt.above) {
						c.InsertRule(jump(to))
					}
				})
				require.Empty(t, ensure(t, f).Added)
				require.Equal(t, tt.want, chainOrder(t))
			})
		})
	}
}

// TestRulesMoveBelowPolicies checks that our rules are moved if the jump to the policies is added below them.
func TestRulesMoveBelowPolicies(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	within(t, h, func() {
		dropForwarded(t)
		f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}
		ensure(t, f)
		nft(t, func(c *nftables.Conn) {
			c.AddChain(&nftables.Chain{Name: "KUBE-FORWARD", Table: filterTable})
			c.AddRule(jump("KUBE-FORWARD"))
		})
		require.Equal(t, []string{"ours", "KUBE-FORWARD"}, chainOrder(t))
		done := ensure(t, f)
		// If iptables is not installed, the jump is the first evidence of it. The rule for established
		// connections is then replaced with iptables' form, instead of being moved.
		replaced := min(len(done.Added), 1)
		require.Equal(t, []int{4 - replaced, replaced, replaced}, []int{done.Moved, done.Removed, len(done.Added)})
		require.Equal(t, []string{"KUBE-FORWARD", "ours"}, chainOrder(t))
		require.Empty(t, ensure(t, f).Added)
	})
}

// TestClosedChains checks that chains that drop by default are reported with a command to change that, until a rule mentions the
// bridge.
func TestClosedChains(t *testing.T) {
	drop, accept := nftables.ChainPolicyDrop, nftables.ChainPolicyAccept
	count, reject := expr.Any(&expr.Counter{}), expr.Any(&expr.Reject{Type: 2, Code: 3}) // icmpx, admin-prohibited
	verdict := func(kind expr.VerdictKind) expr.Any { return &expr.Verdict{Kind: kind} }
	condition := []expr.Any{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Cmp{Register: 1, Data: []byte("eth0\x00")}}
	for name, tt := range map[string]struct {
		table  string
		policy nftables.ChainPolicy
		last   []expr.Any
		says   string
	}{
		"firewalld":          {"firewalld", accept, []expr.Any{reject}, "firewall-cmd --permanent --zone=trusted --change-interface=weave"},
		"reject":             {"mine", accept, []expr.Any{count, reject}, "mine rejects traffic between containers: `nft 'insert rule inet mine forward iifname \"weave\" oifname \"weave\" accept'`"},
		"drop":               {"mine", accept, []expr.Any{&expr.Log{Key: 1 << unix.NFTA_LOG_PREFIX, Data: []byte("x")}, verdict(expr.VerdictDrop)}, "mine drops"},
		"policy":             {"mine", drop, nil, "mine drops"},
		"open":               {"mine", accept, nil, ""},
		"accept at the end":  {"mine", accept, []expr.Any{verdict(expr.VerdictAccept)}, ""},
		"reject of one kind": {"mine", accept, append(condition, reject), ""},
	} {
		t.Run(name, func(t *testing.T) {
			h, err := labtest.New(t).Host("a")
			require.NoError(t, err)
			within(t, h, func() {
				table := &nftables.Table{Family: nftables.TableFamilyINet, Name: tt.table}
				chain := &nftables.Chain{
					Name: "forward", Table: table, Type: nftables.ChainTypeFilter, Policy: &tt.policy,
					Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
				}
				nft(t, func(c *nftables.Conn) {
					c.AddTable(table)
					c.AddChain(chain)
					if tt.last != nil {
						c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: tt.last})
					}
				})
				obstacles := ensure(t, firewall.Rules{Bridge: "weave"}).Obstacles
				if tt.says == "" {
					require.Empty(t, obstacles)
					return
				}
				require.Len(t, obstacles, 1)
				require.Contains(t, obstacles[0].Text, tt.says)
				nft(t, func(c *nftables.Conn) {
					name := make([]byte, unix.IFNAMSIZ)
					copy(name, "weave")
					c.InsertRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
						&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Cmp{Register: 1, Data: name}, verdict(expr.VerdictAccept),
					}})
				})
				require.Empty(t, ensure(t, firewall.Rules{Bridge: "weave"}).Obstacles)
			})
		})
	}
}

func TestObstaclesAreNamed(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	obstacles := func(f firewall.Rules) string { return strings.Join(firewall.Texts(ensure(t, f).Obstacles), "\n") }
	exposed := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}
	within(t, h, func() {
		setSetting(t, "ipv4/ip_forward", "0")
		require.Empty(t, obstacles(firewall.Rules{Bridge: "weave"}))
		require.Contains(t, obstacles(exposed), "sysctl -w net.ipv4.ip_forward=1")
		setSetting(t, "ipv4/ip_forward", "1")
		require.Empty(t, obstacles(exposed))

		nft(t, func(c *nftables.Conn) {
			policy := nftables.ChainPolicyDrop
			table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "mine"})
			c.AddChain(&nftables.Chain{
				Name: "forward", Table: table, Type: nftables.ChainTypeFilter, Policy: &policy,
				Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
			})
		})
		require.Contains(t, obstacles(exposed), "the chain forward of the nftables table mine drops")
		nft(t, func(c *nftables.Conn) { c.FlushRuleset() })
		require.Empty(t, obstacles(exposed))
	})
}

func TestLegacyObstacles(t *testing.T) {
	in, out, drop := [3]string{"weave", "", "ACCEPT"}, [3]string{"", "weave", "ACCEPT"}, [3]string{"", "", "DROP"}
	denied := [3]string{"weave", "", "DROP"}
	for name, tt := range map[string]struct {
		policy  string
		rules   [][3]string
		blocked bool
	}{
		"empty table":       {policy: "ACCEPT"},
		"policy drops":      {policy: "DROP"}, // the daemon's rules override the default
		"final rule drops":  {policy: "ACCEPT", rules: [][3]string{drop}},
		"bridge is denied":  {policy: "ACCEPT", rules: [][3]string{denied}}, // below the rule for bridged traffic
		"all is denied":     {policy: "ACCEPT", rules: [][3]string{drop, denied}, blocked: true},
		"other is denied":   {policy: "DROP", rules: [][3]string{{"eth7", "", "DROP"}}},
		"remedy applied":    {policy: "DROP", rules: [][3]string{out, in, drop, denied}},
		"bridged only":      {policy: "DROP", rules: [][3]string{{"weave", "weave", "ACCEPT"}, denied}},
		"accepted too late": {policy: "DROP", rules: [][3]string{drop, in, out}, blocked: true},
	} {
		t.Run(name, func(t *testing.T) {
			h, err := labtest.New(t).Host("a")
			require.NoError(t, err)
			within(t, h, func() {
				if err := useLegacyFilter(); err != nil {
					labtest.Unavailable(t, fmt.Errorf("the kernel has no filter of iptables-legacy: %w", err))
				}
				require.NoError(t, firewall.SetLegacyForward(tt.policy, tt.rules...))
				list, err := firewall.Obstacles(traffic.Spec{Kind: traffic.Bridged, Bridge: "weave"})
				require.NoError(t, err)
				require.Equal(t, tt.blocked, strings.Contains(fmt.Sprint(list), "iptables-legacy -I FORWARD -i weave"), list)
			})
		})
	}
}

// useLegacyFilter requests the size of the table filter of iptables-legacy, which makes the kernel create the table.
func useLegacyFilter() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	const getInfo = 64 // IPT_SO_GET_INFO
	var info [84]byte  // struct ipt_getinfo
	copy(info[:], "filter")
	size := uint32(len(info))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.IPPROTO_IP, getInfo,
		uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

func TestFirewallRefusesWhatItCannotDo(t *testing.T) {
	for says, f := range map[string]firewall.Rules{
		"1 to 15 bytes":             {Bridge: "a-name-that-is-too-long"},
		"without spaces":            {Bridge: "a bridge"},
		"want a unicast IP address": {Bridge: "weave", Exposed: []netip.Prefix{netip.MustParsePrefix("ff00::/64")}},
	} {
		_, err := firewall.Ensure(f)
		require.ErrorContains(t, err, says)
	}
	require.ErrorContains(t, firewall.Remove(""), "invalid network device name")
}

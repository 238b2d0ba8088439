package firewall_test

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// table returns a script for a table named t with one base chain named c.
func table(family, hook, rules string, declarations ...string) string {
	return fmt.Sprintf("table %s t {\n%s\nchain c { type filter hook %s priority 0; %s; }\n}\n", family, strings.Join(declarations, "\n"), hook, rules)
}

func forward(rules string, declarations ...string) string {
	return table("inet", "forward", rules, declarations...)
}

func containerSubnets() []netip.Prefix { return []netip.Prefix{prefix(0)} }

// addresses returns n addresses for the elements of a set.
func addresses(n int) string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf("100.%d.%d.1", 64+i>>8, i&0xff)
	}
	return strings.Join(list, ", ")
}

// reported returns the obstacles that the status shows for a kind of traffic.
func reported(t *testing.T, h *lab.Host, f firewall.Rules, kind traffic.Kind) (text string) {
	t.Helper()
	within(t, h, func() {
		for _, o := range ensure(t, f).Obstacles {
			require.NotEmpty(t, o.Subject, o.Text)
			if strings.Contains(o.Text, string(kind)) {
				text += o.Text + "\n"
			}
		}
	})
	return text
}

// requireReport checks that a report has one line with a prefix, or is empty like the prefix.
func requireReport(t *testing.T, prefix, got, rules string) {
	t.Helper()
	if prefix == "" {
		require.Empty(t, got, rules)
	} else {
		require.True(t, strings.HasPrefix(got, prefix) && strings.Count(got, "\n") == 1, "%.300s\nwant %s\ngot  %s", rules, prefix, got)
	}
}

// TestBridgedObstacles compares the report with what happens to a connection between two containers.
func TestBridgedObstacles(t *testing.T) {
	h, c := newHost(t, labtest.New(t), "a", 2)
	for i, c := range c {
		attach(t, h, attachment(c, i+1))
	}
	within(t, h, func() { filterBridges(t) })
	const (
		chain   = "the chain c of the nftables table t "
		drops   = chain + "drops traffic between containers"
		first   = "rule 1 of " + drops + "\n"
		blocked = "set s { type ipv4_addr; flags interval; elements = { %s }; }"
	)
	for _, tt := range []struct{ rules, want string }{
		{forward(`iifname "weave" drop`), first},
		{forward(`iif "weave" counter log drop`), first},
		{forward(`tcp dport 22 drop; oifname "weave" reject; accept`), "rule 2 of " + chain + "rejects traffic"},
		{forward(`iifname "wea*" drop`), first},
		{forward(`iifname { "eth0", "wea*" } drop`), first},
		{forward(`iifname != "eth0" drop`), drops + ": `nft 'insert rule inet t c "},
		{forward(`iifname @s drop`, `set s { type ifname; elements = { "weave" }; }`), first},
		{forward(`iifname . oifname { "weave" . "weave", "a" . "b" } drop`), first},
		{forward(`iifname vmap { "eth0" : accept, "weave" : drop }`), first},
		{forward(`iifname vmap { "eth0" : accept, * : drop }`), drops + ": "},
		{forward(`iifname vmap @m`, `chain sub { reject; }`, `map m { type ifname : verdict; elements = { "weave" : jump sub }; }`), "rule 1 of the chain sub of the nftables table t rejects"},
		{forward(`jump sub; accept`, `chain sub { iifname "eth0" return; drop; }`), "rule 2 of the chain sub "},
		{forward(`policy drop; goto sub; accept`, `chain sub { counter; }`), drops + ": "},
		{forward(`ip saddr 10.0.0.0/8 drop`), first},
		{forward(`ip daddr 10.31.0.7-10.50.0.0 drop`), first},
		{forward(`ip saddr { 10.0.0.0/8, 192.168.0.0/16 } drop`), first},
		{forward(`ip saddr @s drop`, fmt.Sprintf(blocked, "10.0.0.0/8, "+addresses(1000))), first},
		{forward(`ip saddr . ip daddr { 10.0.0.0/8 . 10.32.0.0/11 } drop`), first},
		{forward(`iifname "weave" meta l4proto tcp drop`), "rule 1 of " + drops + " (TCP)"},
		{forward(`policy drop; ct state established accept`), drops + ": "},
		{forward(`policy drop; iifname "weave" ct state new accept`), drops + " (the replies): "},
		{forward(`policy drop; iifname "weave" counter`), drops + ": "},
		{forward(`policy drop; tcp dport 1 accept; udp dport 1 accept`), traffic.Suspected + drops},
		{table("ip", "prerouting", `iifname "weave" drop`), first},
		{table("ip", "postrouting", `oifname "weave" drop`), first},
		{table("bridge", "forward", `policy drop`), drops + "\n"},
		{table("bridge", "prerouting", `iifname "veth*" drop`), first},

		{forward(`policy drop; iifname "weave" oifname "weave" accept`), ""},
		{forward(`policy drop; ip saddr 10.32.0.0/12 accept`), ""},
		{forward(`policy drop; ct state vmap { established : accept, new : jump sub }`, `chain sub { limit rate 99/second iifname "wea*" accept; }`), ""},
		{forward(`policy drop; iifname "weave" ip saddr 10.32.0.0/24 accept`), firewall.Undecided},
		{forward(`iifname "weave" tcp dport 1 drop; ip saddr 10.32.0.7 drop; ip daddr { 10.32.0.7, 10.33.0.0/16 } drop`), ""},
		{forward(`ip saddr @s drop`, fmt.Sprintf(blocked, "10.32.0.0, 10.47.255.255, "+addresses(1000))), ""},
		{forward(`ct state invalid drop; meta mark 0x8000 drop; iifname "weave2" drop; limit rate over 999/second drop`), ""},
		{forward(`accept; drop`, `chain unused { drop; }`), ""},
		{forward(`policy drop`, `flags dormant`), ""},
		{table("ip6", "forward", `policy drop`), ""},
		{table("inet", "input", `policy drop`), ""},
		{table("bridge", "forward", `iifname "eth*" drop; ether type ip6 drop`), ""},
	} {
		nfttest.Run(t, h.Namespace, "flush ruleset\n"+tt.rules)
		requireReport(t, tt.want, reported(t, h, firewall.Rules{Bridge: "weave", Subnets: containerSubnets}, traffic.Bridged), tt.rules)
		if tt.want == "" || tt.want == firewall.Undecided {
			requireCaller(t, "10.32.0.1", c[0], c[1], "10.32.0.2")
		} else if !strings.Contains(tt.want, "rejects") {
			requireUnreachable(t, c[0], c[1], "10.32.0.2")
		}
	}
}

func TestObstaclesDependOnBridgeNetfilter(t *testing.T) {
	h, _ := newHost(t, labtest.New(t), "a", 0)
	f := firewall.Rules{Bridge: "weave", IPv6: true}
	within(t, h, func() {
		filterBridges(t)
		setSetting(t, "bridge/bridge-nf-call-iptables", "0")
		setSetting(t, "bridge/bridge-nf-call-ip6tables", "0")
	})
	nfttest.Run(t, h.Namespace, table("ip6", "forward", "drop"))
	require.Empty(t, reported(t, h, f, traffic.Bridged))
	within(t, h, func() { setSetting(t, "bridge/bridge-nf-call-ip6tables", "1") })
	require.Contains(t, reported(t, h, f, traffic.Bridged), "insert rule ip6 t c")
	nfttest.Run(t, h.Namespace, "flush ruleset\n"+table("bridge", "forward", "ether type ip drop"))
	require.Contains(t, reported(t, h, f, traffic.Bridged), "drops traffic between containers")

	nfttest.Run(t, h.Namespace, "flush ruleset\n"+strings.Replace(forward("drop"), " t ", " overweave-policy ", 1))
	require.Empty(t, reported(t, h, f, traffic.Bridged), "our own tables drop on purpose")
}

func TestObstaclesOfExposedHost(t *testing.T) {
	h, _, _ := outside(t)
	addRoute(t, h, "0.0.0.0/0", "192.0.2.2")
	const chain = "the chain c of the nftables table t drops "
	const routed, dns = chain + string(traffic.Routed), chain + string(traffic.ToDNS)
	for _, tt := range []struct{ rules, routed, dns string }{
		{forward(`iifname "weave" oifname != "weave" drop`), "rule 1 of " + routed + "\n", ""},
		{forward(`policy drop; iifname "weave" accept`), routed + " (the replies): ", ""},
		{forward(`policy drop; iifname "weave" accept; ct state established accept`), "", ""},
		{forward(`policy drop; iifname "weave" ip daddr 192.0.2.0/24 accept; ct state established accept`), "", ""},
		{forward(`iifname "weave" ip daddr 169.254.169.254 drop`), "", ""},
		{table("inet", "input", `iifname "weave" drop`), "", dns + ": `nft"},
		{table("inet", "input", `udp dport 53 drop`), "", "rule 1 of " + dns + " (UDP)\n"},
		{table("inet", "input", `policy drop; iif lo accept; tcp dport 22 accept; th dport 53 accept`), "", ""},
		{table("inet", "input", `policy drop; ip daddr 10.32.0.9 th dport 53 accept`), "", ""},
		{table("inet", "output", `policy drop; ct state new accept`), "", dns + " (the replies)\n"},
		{table("bridge", "input", `policy drop`), routed + "\n", dns + "\n"},
		{table("inet", "prerouting", `fib saddr . iif oif missing drop; fib saddr oif != 0 accept; drop`), "", ""},
	} {
		nfttest.Run(t, h.Namespace, "flush ruleset\n"+tt.rules)
		f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}
		requireReport(t, tt.routed, reported(t, h, f, traffic.Routed), tt.rules)
		requireReport(t, tt.dns, reported(t, h, f, traffic.ToDNS), tt.rules)
	}
}

// TestObstaclesInNamedNetworks has more networks than the daemon evaluates. They share one report,
// and its command serves them all.
func TestObstaclesInNamedNetworks(t *testing.T) {
	h, _, _ := outside(t)
	f := firewall.Rules{Bridge: "weave"}
	for i := range byte(50) {
		addr := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 33, i, 1}), 24)
		_, iface := netmac.HostNames(addr)
		f.Networks = append(f.Networks, firewall.Network{Interface: iface, Addresses: []netip.Prefix{addr}})
	}

	for hook, kind := range map[string]traffic.Kind{"input": traffic.ToDNS, "forward": traffic.Routed} {
		rules := table("inet", hook, `policy drop; iifname "weave" accept`)
		nfttest.Run(t, h.Namespace, "flush ruleset\n"+rules)
		report := reported(t, h, f, kind)
		requireReport(t, "the chain c of the nftables table t drops "+string(kind)+" (in named networks): `", report, rules)

		for _, command := range regexp.MustCompile(`nft '(.*?)'`).FindAllStringSubmatch(report, -1) {
			require.Contains(t, command[1], `"ow-*"`)
			nfttest.Run(t, h.Namespace, command[1])
		}
		require.Empty(t, reported(t, h, f, kind))
	}
}

// TestIptablesObstacles adds rules to those of Docker and kube-proxy.
func TestIptablesObstacles(t *testing.T) {
	labtest.Heavy(t)
	h, _, _ := outside(t)
	within(t, h, func() { filterBridges(t) })
	run := func(rules string) {
		script := `set -e; while read -r rule; do [ -z "$rule" ] || "$0" $rule; done`
		cmd := withIptables(t, h, "/bin/sh", "-c", script, "iptables-nft")
		cmd.Stdin = strings.NewReader(rules + "\n")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	const usual = `-N DOCKER-USER
		-N KUBE-FORWARD
		-P FORWARD DROP
		-A FORWARD -m conntrack --ctstate NEW -j KUBE-FORWARD
		-A FORWARD -j DOCKER-USER
		-A FORWARD -i docker0 -j ACCEPT
		-A FORWARD ! -i docker0 -o docker0 -j DROP
		-A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP
		-A KUBE-FORWARD -d 10.96.0.7 -p tcp --dport 80 -j REJECT
		-t raw -A PREROUTING -d 172.17.0.2 ! -i docker0 -j DROP`
	const user = "rule 1 of the iptables chain DOCKER-USER "
	for _, tt := range []struct{ rule, bridged, routed string }{
		{"", "", ""},
		{"-A DOCKER-USER -i weave -p tcp --syn -m multiport --dports 25,465 -j DROP", "", ""},
		{"-A DOCKER-USER -i weave -o weave -j DROP", user + "drops", ""},
		{"-A DOCKER-USER -i wea+ -j REJECT", user + "rejects", user + "rejects"},
		{"-A DOCKER-USER -m iprange --src-range 10.0.0.1-10.99.0.0 -j DROP", user + "drops", user + "drops"},
		{"-A DOCKER-USER -m iprange --src-range 10.32.0.7-10.32.0.8 -j DROP", "", ""},
		{"-I FORWARD -j DROP", "rule 1 of the iptables chain FORWARD drops", "rule 1 of the iptables chain FORWARD drops"},
		{"-A FORWARD -i weave -j DROP", "", "rule 6 of the iptables chain FORWARD drops"},
		{"-A FORWARD -j REJECT", "", ""},
		{"-t mangle -A FORWARD -i weave -o weave -j DROP", "rule 1 of the iptables chain FORWARD of the table mangle drops", ""},
	} {
		nfttest.Run(t, h.Namespace, "flush ruleset")
		run(usual)
		f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}
		within(t, h, func() {
			list, err := firewall.Obstacles(traffic.Spec{Kind: traffic.Bridged, Bridge: "weave", Subnet: prefix(0)})
			require.NoError(t, err)
			require.Empty(t, list, "the daemon will override the policy")
			ensure(t, f)
		})
		run(tt.rule)
		requireReport(t, tt.bridged, reported(t, h, f, traffic.Bridged), tt.rule)
		requireReport(t, tt.routed, reported(t, h, f, traffic.Routed), tt.rule)
		require.NotContains(t, reported(t, h, f, traffic.Bridged), "`", "no command overrides an explicit denial")
	}
}

// The host has no default route, and Docker's bridges are its oldest devices with an address.
func TestDockerBridgeIsNoUplink(t *testing.T) {
	h, _ := newHost(t, labtest.New(t), "a", 0)
	within(t, h, func() {
		for i, name := range []string{"docker0", "br-0123456789ab", "lan"} {
			bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, Flags: net.FlagUp}}
			require.NoError(t, netlink.LinkAdd(bridge))

			addr, err := netlink.ParseAddr(fmt.Sprintf("172.%d.0.1/16", 17+i))
			require.NoError(t, err)
			require.NoError(t, netlink.AddrAdd(bridge, addr))
		}
	})
	f := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}}

	nfttest.Run(t, h.Namespace, forward(`oifname docker0 drop; oifname "br-*" drop`))
	require.Empty(t, reported(t, h, f, traffic.Routed))

	nfttest.Run(t, h.Namespace, "flush ruleset\n"+forward("oifname lan drop"))
	require.NotEmpty(t, reported(t, h, f, traffic.Routed))
}

func TestPeerObstacles(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	const chain, open = "the chain c of the nftables table t ", "tcp dport 6783 accept; udp dport 6783-6784 accept"
	denied := func(e traffic.Extent, cause string) []traffic.Obstacle {
		return []traffic.Obstacle{{Cause: cause, Extent: e, Deliberate: true}}
	}
	closed := func(e traffic.Extent, part string) []traffic.Obstacle {
		return []traffic.Obstacle{{Cause: chain + "drops traffic from peers" + part, Extent: e}}
	}
	for rules, want := range map[string][]traffic.Obstacle{
		"tcp dport 22 drop; ip saddr 192.0.2.7 drop":  nil,
		"tcp dport 6783 accept; tcp dport 6783 drop":  nil,
		"tcp dport 6783 drop":                         denied(traffic.All, "rule 1 of "+chain+"blocks port 6783"),
		"counter; udp dport { 53, 6784 } reject":      denied(traffic.All, "rule 2 of "+chain+"blocks port 6784"),
		"iifname eth0 udp dport 6783-6784 drop":       denied(traffic.Some, "rule 1 of "+chain+"blocks port 6783 and port 6784"),
		"policy drop; " + open:                        nil,
		"policy drop; iif lo accept":                  closed(traffic.Likely, ""),
		"policy drop; tcp dport 6783 accept":          closed(traffic.All, " (UDP)"),
		"policy drop; ip saddr 192.0.2.7 jump open":   closed(traffic.Excepted, ""),
		"policy drop; iifname vmap { a : jump open }": closed(traffic.Excepted, ""),
	} {
		nfttest.Run(t, h.Namespace, "flush ruleset\n"+table("inet", "input", rules, "chain open { "+open+"; }"))
		within(t, h, func() {
			got, err := firewall.Obstacles(traffic.Spec{Kind: traffic.FromPeers, Bridge: "weave", Port: 6783})
			require.NoError(t, err)
			for i, o := range got {
				require.Equal(t, o.Deliberate, o.Fix == "", rules)
				got[i].Fix = ""
			}
			require.Equal(t, want, got, rules)
		})
	}
}

func TestReversePathFilter(t *testing.T) {
	h, _ := newHost(t, labtest.New(t), "a", 0)
	within(t, h, func() { filterBridges(t) })
	nfttest.Run(t, h.Namespace, table("inet", "prerouting", "fib saddr . iif oif missing drop"))
	f := firewall.Rules{Bridge: "weave", Subnets: containerSubnets}
	require.Regexp(t, "reverse path filter.*`ip route add 10.32.0.0/12 dev weave`", reported(t, h, f, traffic.Bridged))
	require.NoError(t, h.Command(t.Context(), labtest.RequireTool(t, "ip", "iproute2"), "route", "add", "10.32.0.0/12", "dev", "weave").Run())
	require.Empty(t, reported(t, h, f, traffic.Bridged))
}

func TestOverridden(t *testing.T) {
	h, _, _ := outside(t)
	for rule, want := range map[string][2]bool{ // without and with routed traffic
		"ip saddr 10.32.0.1 ip daddr 10.40.0.0/13 drop": {true, true},
		"iifname weave tcp dport 25 reject":             {true, true},
		"ip saddr 192.0.2.2 oifname weave drop":         {false, true},
		"ip saddr 192.0.2.2 drop":                       {false, false},
		"tcp dport 25 drop":                             {false, false},
		"iifname weave ct state invalid drop":           {false, false},
	} {
		nfttest.Run(t, h.Namespace, "flush ruleset\ntable ip filter { chain mine { "+rule+
			"; }; chain closed { jump mine; drop; }; chain FORWARD { type filter hook forward priority 0; jump closed; }; }")
		within(t, h, func() {
			ensure(t, firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}})
			for i, exposed := range []bool{false, true} {
				names, err := firewall.Overridden("weave", prefix(0), exposed)
				require.NoError(t, err)
				require.Equal(t, map[bool]string{true: "ip filter mine"}[want[i]], strings.Join(names, ","), "%s, exposed=%t", rule, exposed)
			}
		})
	}
}

// manyRules returns a script that adds n chains with one rule each, and jumps to them from the chain c.
func manyRules(table string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "add chain %[1]s s%[2]d\nadd rule %[1]s s%[2]d counter\nadd rule %[1]s c ip daddr 10.96.%[3]d.%[4]d jump s%[2]d\n", table, i, i>>8, i&0xff)
	}
	return b.String()
}

// TestHugeRulesets checks that only the rules that see the traffic count towards the limit.
func TestHugeRulesets(t *testing.T) {
	labtest.Heavy(t)
	h, _ := newHost(t, labtest.New(t), "a", 0)
	within(t, h, func() { filterBridges(t) })
	f := firewall.Rules{Bridge: "weave", Subnets: containerSubnets}
	nfttest.Run(t, h.Namespace, "table ip nat { chain c { type nat hook prerouting priority -100; }; }\n"+forward("iifname weave drop"))
	nfttest.Run(t, h.Namespace, manyRules("ip nat", 4100))
	requireReport(t, "rule 1 of the chain c", reported(t, h, f, traffic.Bridged), "services")
	nfttest.Run(t, h.Namespace, "flush chain inet t c\n"+manyRules("inet t", 4100))
	requireReport(t, firewall.Undecided, reported(t, h, f, traffic.Bridged), "a long chain")
}

// BenchmarkObstacles measures one evaluation beside 20,000 chains of services, and beside a chain at the limit.
func BenchmarkObstacles(b *testing.B) {
	var long strings.Builder
	for i := range 3900 {
		fmt.Fprintf(&long, "ip saddr 100.64.%d.%d counter drop\n", i>>8, i&0xff)
	}
	for name, rules := range map[string]string{
		"small":    forward("policy drop"),
		"services": "table ip nat { chain c { type nat hook prerouting priority -100; }; }\n" + manyRules("ip nat", 20000),
		"long":     forward(long.String() + "drop"),
	} {
		b.Run(name, func(b *testing.B) {
			h, err := labtest.New(b).Host("a")
			require.NoError(b, err)
			nfttest.Run(b, h.Namespace, rules)
			require.NoError(b, h.Do(func() (err error) {
				for err == nil && b.Loop() {
					_, err = firewall.Obstacles(traffic.Spec{Kind: traffic.Bridged, Bridge: "weave", Subnet: prefix(0)})
				}
				return err
			}))
		})
	}
}

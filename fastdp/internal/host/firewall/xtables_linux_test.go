package firewall_test

import (
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// legacyHost is a host on which the real iptables-legacy writes and lists the rules.
type legacyHost struct {
	*lab.Host
	t    *testing.T
	lock string
}

func newLegacyHost(t *testing.T, h *lab.Host) legacyHost {
	labtest.Heavy(t)
	within(t, h, func() { filterBridges(t) })
	return legacyHost{h, t, firewall.PrivateLock(t)}
}

func (h legacyHost) sh(script string) string {
	h.t.Helper()
	cmd := h.Command(h.t.Context(), "sh", "-ec", labtest.IptablesFunctions(h.t)+script)
	cmd.Env = append(os.Environ(), "XTABLES_LOCKFILE="+h.lock)

	out, err := cmd.CombinedOutput()
	require.NoError(h.t, err, "%s: %s", script, out)
	return string(out)
}

// restore loads lines of the IPv4 filter table, which are separated by semicolons.
func (h legacyHost) restore(flags, lines string) {
	h.t.Helper()
	h.sh("legacy iptables-restore " + flags + " <<END\n*filter\n" + strings.ReplaceAll(lines, "; ", "\n") + "\nCOMMIT\nEND")
}

func (h legacyHost) ensure(f firewall.Rules) (done firewall.Result) {
	h.t.Helper()
	within(h.t, h, func() { done = ensure(h.t, f) })
	return done
}

var exposedRules = asRouter(firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}})

// TestLegacyDefaultsAreOverridden is [TestExplicitDenialsHold] for iptables-legacy.
func TestLegacyDefaultsAreOverridden(t *testing.T) {
	const deny = "-s 192.0.2.2 -m conntrack --ctstate NEW -j DROP"
	host, server, c := outside(t)
	h := newLegacyHost(t, host)
	nfttest.Run(t, h.Namespace, "flush ruleset")
	addRoute(t, server, "10.32.0.0/12", "192.0.2.1")

	for name, lines := range map[string]string{
		"policy":       ":FORWARD DROP; -A FORWARD " + deny,
		"counter":      ":FORWARD DROP; -A FORWARD " + deny + "; -A FORWARD -i weave",
		"final reject": ":FORWARD ACCEPT; -A FORWARD " + deny + "; -A FORWARD -j REJECT",
		"final jump":   ":FORWARD ACCEPT; :refuse -; -A refuse -j DROP; -A FORWARD " + deny + "; -A FORWARD -g refuse",
		"like Docker":  ":FORWARD DROP; :DOCKER-USER -; -A DOCKER-USER " + deny + "; -A DOCKER-USER -j RETURN; -A FORWARD -j DOCKER-USER",
		"like ufw": ":FORWARD DROP; :user -; :ufw-after-logging-forward -; -A user " + deny +
			"; -A FORWARD -j user; -A FORWARD -j ufw-after-logging-forward",
	} {
		for _, oursFirst := range []bool{true, false} {
			t.Log(name, oursFirst)
			h.restore("", ":FORWARD DROP")
			if oursFirst {
				h.ensure(exposedRules)
			}
			h.restore("--noflush", lines)
			h.ensure(exposedRules)

			require.Equal(t, firewall.Result{}, h.ensure(exposedRules), "the rules have settled")
			requireCaller(t, "10.32.0.1", c, server.Namespace, "192.0.2.2")
			requireUnreachable(t, server.Namespace, c, "10.32.0.1")
		}
	}

	h.restore("--noflush", "-I FORWARD -j DROP")
	require.Contains(t, h.ensure(exposedRules).Blocked, "rule 1 of the iptables-legacy chain FORWARD drops traffic between containers")
	requireUnreachable(t, c, server.Namespace, "192.0.2.2") // our rules never move up
}

// TestLegacyRulesAreOrdinary checks that iptables lists, saves and restores our rules, and that we
// leave no trace in the rules and counters of other programs.
func TestLegacyRulesAreOrdinary(t *testing.T) {
	host, _, _ := outside(t)
	h := newLegacyHost(t, host)
	f := exposedRules
	f.Exposed = append(f.Exposed, netip.MustParsePrefix("fd00:32::9/64"))

	h.ensure(f)
	require.Empty(t, h.sh("cat /proc/net/ip_tables_names /proc/net/ip6_tables_names"), "no table is created")

	const both = "for i in iptables ip6tables; do "
	const list = both + "legacy $i -S -v; done"
	h.sh(both + `legacy $i -N mine; legacy $i -A mine -p tcp --dport 80 -j ACCEPT -c 3 300
		legacy $i -A OUTPUT -o none -j mine; done`)
	h.ensure(f)
	require.NotContains(t, h.sh(list), "weave", "an idle chain stays empty")

	h.sh(both + "legacy $i -P FORWARD DROP; legacy $i -A FORWARD -i eth+ -j mine -c 7 700; done")
	others := func() string { return h.sh(list + " | grep -v '^-P [IO]'") } // without the counters of INPUT and OUTPUT
	before := others()
	h.ensure(f)
	for program, subnet := range map[string]string{"iptables": "10.32.0.0/12", "ip6tables": "fd00:32::/64"} {
		require.Equal(t, `-P FORWARD DROP
-A FORWARD -i weave -o weave -m comment --comment "overweave weave" -j ACCEPT
-A FORWARD -i eth+ -j mine
-A FORWARD -d `+subnet+` -o weave -m comment --comment "overweave weave" -j ACCEPT
-A FORWARD -i weave ! -o weave -m comment --comment "overweave weave" -j ACCEPT
-A FORWARD -o weave -m comment --comment "overweave weave" -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
`, h.sh("legacy "+program+" -S FORWARD"))
	}

	h.sh(both + "legacy $i-save -c | legacy $i-restore -c; done")
	require.Empty(t, h.ensure(f).Added)
	h.ensure(firewall.Rules{Bridge: "weave"})
	require.NotContains(t, h.sh(list), "-d ", "the host is no longer exposed")

	within(t, h, func() { require.NoError(t, firewall.Remove("weave")) })
	require.Equal(t, before, others())
}

// weaveNetRules are Weave Net's rules with its policy controller, which admits the first container.
const weaveNetRules = ":WEAVE-CANARY -; :WEAVE-NPC -; -A WEAVE-NPC -d 10.32.0.1 -j ACCEPT; -A FORWARD -o weave -j WEAVE-NPC; " +
	"-A FORWARD -o weave -m state --state NEW -j NFLOG --nflog-group 86; -A FORWARD -o weave -j DROP; " +
	"-A FORWARD -i weave ! -o weave -j ACCEPT; -A FORWARD -o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"

// TestLegacyHandover checks that Weave Net's rules stay for as long as the containers depend on them.
func TestLegacyHandover(t *testing.T) {
	host, server, c := outside(t)
	h := newLegacyHost(t, host)
	addRoute(t, server, "10.32.0.0/12", "192.0.2.1")
	nfttest.Run(t, h.Namespace, "flush ruleset")
	h.restore("", ":FORWARD DROP; "+weaveNetRules)
	handOver := func() error {
		return h.Do(func() error {
			_, err := firewall.RemoveWeaveNetPolicy("weave", prefix(9))
			return err
		})
	}

	require.ErrorContains(t, handOver(), "the rules of Weave Net stay", "ours are missing")

	h.restore("--noflush", ":KUBE-X -; -A KUBE-X -s 10.0.0.0/8 -p tcp -j REJECT; -A FORWARD -j KUBE-X")
	require.Contains(t, h.ensure(exposedRules).Blocked, "rule 1 of the iptables-legacy chain KUBE-X drops traffic between containers (TCP)")
	require.ErrorContains(t, handOver(), "the rules of Weave Net stay", "they override a denial")
	requireCaller(t, "10.32.0.1", c, server.Namespace, "192.0.2.2")

	for _, trouble := range h.ensure(exposedRules).Obstacles {
		if words := strings.Split(trouble.Text, "`"); strings.Contains(words[0], "iptables-legacy") {
			h.sh(strings.ReplaceAll(words[1], "iptables-legacy", "legacy iptables"))
		}
	}
	require.Empty(t, h.ensure(exposedRules).Blocked, "after the printed commands")
	require.NoError(t, handOver())
	requireCaller(t, "10.32.0.1", c, server.Namespace, "192.0.2.2")
	require.Empty(t, h.sh("legacy iptables -S | sed '/^-P/d; /overweave/d; /allow-weave/d; /KUBE-X/d'"))
}

// TestBlocked compares the verdict on which a node's readiness depends with real connections.
func TestBlocked(t *testing.T) {
	host, behind := newHost(t, labtest.New(t), "a", 2)
	attach(t, host, attachment(behind[0], 1))
	attach(t, host, attachment(behind[1], 2))
	h := newLegacyHost(t, host)

	// Denials in DOCKER-USER are above our rule for bridged traffic.
	const legacy, nftForward = "legacy iptables -A DOCKER-USER ", "nft_based iptables -A FORWARD "
	for script, blocked := range map[string]bool{
		"legacy iptables -P FORWARD DROP":                                                 false,
		legacy + "-i we+ -j DROP":                                                         true,
		legacy + "! -i docker0 -j REJECT":                                                 true,
		legacy + "! -i weave -j DROP":                                                     false,
		legacy + "-i weave ! -o weave -j DROP":                                            false,
		legacy + "-s 10.0.0.0/8 -j DROP":                                                  true,
		legacy + "! -s 10.0.0.0/8 -j DROP":                                                false,
		legacy + "-s 10.32.0.7 -j DROP":                                                   false,
		legacy + "-p tcp -j REJECT":                                                       true,
		legacy + "! -p tcp -j DROP":                                                       false,
		legacy + "! -p udp -j DROP":                                                       true,
		"legacy iptables -A FORWARD -p tcp -j REJECT":                                     false,
		"legacy iptables -A FORWARD -s 10.0.0.0/8 -j DROP":                                false,
		legacy + "-p udp -j DROP":                                                         false,
		legacy + "-m conntrack --ctstate INVALID -j DROP":                                 false,
		legacy + "-m conntrack ! --ctstate NEW,ESTABLISHED -j DROP":                       false,
		legacy + "-m conntrack --ctstate NEW -j DROP":                                     true,
		legacy + "-p tcp -j ACCEPT; " + legacy + "-i weave -j DROP":                       false,
		legacy + "-j RETURN; " + legacy + "-i weave -j DROP":                              false,
		"legacy ip6tables -A FORWARD -i weave -j DROP":                                    false,
		"legacy iptables -N x; legacy iptables -A x -j DROP; " + legacy + "-o weave -j x": true,
		"nft_based iptables -P FORWARD DROP":                                              false,
		"nft_based iptables -N KUBE-X; nft_based iptables -A KUBE-X -j DROP; " + nftForward + "-j KUBE-X":        true,
		"nft_based iptables -N KUBE-X; nft_based iptables -A KUBE-X -p udp -j DROP; " + nftForward + "-j KUBE-X": false,
	} {
		t.Log(script)
		nfttest.Run(t, h.Namespace, "flush ruleset")
		h.restore("", ":FORWARD ACCEPT; :DOCKER-USER -; -A FORWARD -j DOCKER-USER")
		h.sh("legacy ip6tables -F; " + script)

		require.Equal(t, blocked, h.ensure(exposedRules).Blocked != "")
		if blocked {
			requireUnreachable(t, behind[0], behind[1], "10.32.0.2")
		} else {
			requireCaller(t, "10.32.0.1", behind[0], behind[1], "10.32.0.2")
		}
	}
}

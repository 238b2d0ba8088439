package e2e

import (
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/check"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func (h *host) setSysctl(path, value string) {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() error { return os.WriteFile("/proc/sys/net/"+path, []byte(value), 0) }))
}

// requireFinding runs the check command once, and returns its output, which must contain a text.
func (h *host) requireFinding(want string) string {
	h.t.Helper()
	_, _, text := h.findings()
	require.Contains(h.t, text, want)
	return text
}

// awaitLink waits until a host has one link, and the link works.
func (h *host) awaitLink() {
	h.t.Helper()
	waitFor(h.t, func() bool { c := h.report().Router.Connections; return len(c) == 1 && c[0].State == "established" })
}

// TestCheckEmptyHosts tests hosts that have neither containers nor addresses. The check must leave
// nothing behind, and must not create the address ring.
func TestCheckEmptyHosts(t *testing.T) {
	t.Parallel()
	nft := labtest.RequireTool(t, "nft", "nftables")
	a, b := pair(t)
	a.start("--name", "02::1", "--nickname", "a", "--ipalloc-range", "10.32.0.0/12,"+range6, "--spoof-guard")
	b.start("--name", "02::2", "--nickname", "b", "--ipalloc-range", "10.32.0.0/12,"+range6, "--mode", "bridge", "10.99.0.1")
	a.awaitLink()
	require.Contains(t, a.requireFinding("IPv4 packets to a container on b arrive"), "IPv6 packets to a container on b arrive")
	waitFor(t, func() bool { // a check does not wait for a slow neighbour to close its probe
		return !strings.Contains(strings.Join(append(a.devices(), b.devices()...), " "), "vethwepl")
	})
	for _, h := range []*host{a, b} {
		require.Empty(t, h.report().IPAM.Entries)
		require.Empty(t, h.report().Conflicts)
	}

	b.setSysctl("bridge/bridge-nf-call-iptables", "1")
	require.NoError(t, b.Command(t.Context(), nft, "table ip t { chain c { type filter hook forward priority 0; meta length > 1000 drop; }; }").Run())
	a.requireFinding("failed   traffic    IPv4 packets to a container on b are lost at the MTU of 1376 bytes")
	require.NoError(t, b.Command(t.Context(), nft, "add rule ip t c meta l4proto != icmp drop").Run())
	a.requireFinding("failed   traffic    IPv4 packets to a container on b are lost; run this check there")
}

// TestCheckDuringStall freezes each daemon for longer than its links and the test packets wait. The
// check must neither fail nor suggest a command, and must say so if it runs out of time.
func TestCheckDuringStall(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := pair(t)
	nfttest.Run(t, a.Namespace, `table inet t { chain input {
		type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; tcp dport 6783 accept; udp dport 6783-6784 accept;
	}; }`)
	daemonA := a.start("--name", "02::1", "--nickname", "a")
	daemonB := b.start("--name", "02::2", "--nickname", "b", "10.99.0.1")
	freeze := func(p *os.Process) (thaw func()) {
		require.NoError(t, p.Signal(unix.SIGSTOP))
		thaw = func() { _ = p.Signal(unix.SIGCONT) } // the process may have ended with the test
		t.Cleanup(thaw)
		return thaw
	}
	requireNoAlarm := func() {
		failed, fixes, text := a.findings()
		require.False(t, failed, text)
		require.Empty(t, fixes, text)
		require.NotContains(t, text, "open UDP ports")
	}
	linkDown := func(h *host) bool { return h.report().Router.Connections[0].State != "established" }

	a.awaitLink()
	b.awaitLink()
	thaw := freeze(daemonB.Process)
	waitFor(t, func() bool { return linkDown(a) })
	time.AfterFunc(2*time.Second, thaw)
	requireNoAlarm()

	thaw = freeze(daemonA.Process)
	list := a.runCheck("--timeout=10s")
	require.True(t, list[0].Inconclusive, list[0].Text)
	time.AfterFunc(5*time.Second, thaw)
	requireNoAlarm()

	// The neighbour freezes after it has opened its probe. The rule keeps the test from ending earlier.
	a.awaitLink()
	nfttest.Run(t, b.Namespace, "table ip hold { chain c { type filter hook forward priority 0; udp sport 33434 counter drop; }; }")
	b.setSysctl("bridge/bridge-nf-call-iptables", "1")
	var wg sync.WaitGroup
	wg.Go(func() { list = a.runCheck("--timeout=10s") })
	waitFor(t, func() bool { return !strings.Contains(nfttest.Run(t, b.Namespace, "list table ip hold"), "packets 0") })
	thaw = freeze(daemonB.Process)
	wg.Wait()
	thaw()
	require.True(t, slices.ContainsFunc(list, func(r check.Result) bool { return r.Check == "traffic" && r.Inconclusive }), list)
	require.False(t, slices.ContainsFunc(list, func(r check.Result) bool { return r.Check == "traffic" && r.State == check.Failed }), list)

	// The neighbour freezes just before the check, whose first report still shows a working link.
	a.awaitLink()
	freeze(daemonB.Process)
	_, _, text := a.findings()
	require.Regexp(t, "(warning|failed) +links", text)
	require.NotRegexp(t, "ok +traffic +b was not tested", text)
}

// TestCheckOwnIPv6 has a firewall that drops IPv6 between containers, on a host that allocates only IPv4.
func TestCheckOwnIPv6(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	nfttest.Run(t, h.Namespace, "table ip6 t { chain c { type filter hook forward priority 0; policy drop; }; }")
	h.setSysctl("bridge/bridge-nf-call-ip6tables", "1")
	h.start()
	require.Regexp(t, "warning +firewall", h.requireFinding("drops traffic between containers that use IPv6"))
}

// TestCheckNetworks has faults that affect only a named network, or only a service.
func TestCheckNetworks(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := pair(t)
	a.start("--name", "02::1", "--nickname", "a", "--ipalloc-init", "seed=02::1,02::2")
	b.start("--name", "02::2", "--nickname", "b", "--ipalloc-init", "seed=02::1,02::2", "10.99.0.1")
	a.awaitLink()
	a.says("network", "create", "shop")
	a.says("network", "create", "unused")
	subnet := a.tenant("client", api.AttachRequest{Network: "shop"}).att.Addresses[0].Masked()
	backend := b.tenant("app", api.AttachRequest{Network: "shop", Service: "app"})
	virtual := a.service("app.shop.weave.local", 1)[0].Addrs[0].String()

	borrowed := func() int { return int(a.report().IPAM.ActiveIPs + b.report().IPAM.ActiveIPs) }
	before := borrowed()
	text := a.requireFinding("IPv4 packets to a container on this host in network shop arrive")
	require.Contains(t, text, "IPv4 packets to a container on b in network shop arrive")
	require.Contains(t, text, virtual+" of app.shop.weave.local reach a backend")
	require.NotContains(t, text, "unused")
	waitFor(t, func() bool { return borrowed() == before })

	nfttest.Run(t, backend.Namespace, "table ip t { chain c { type filter hook input priority 0; policy drop; }; }")
	require.NotContains(t, a.requireFinding("warning  traffic    packets to the virtual address "+virtual), "failed")

	b.setSysctl("bridge/bridge-nf-call-iptables", "1")
	nfttest.Run(t, b.Namespace, "table ip t { chain c { type filter hook forward priority 0; ip daddr "+subnet.String()+" drop; }; }")
	text = a.requireFinding("failed   traffic    IPv4 packets to a container on b in network shop are lost")
	require.Contains(t, text, "IPv4 packets to a container on b arrive")
}

func TestCheckOtherMTU(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := pair(t)
	a.start("--name", "02::1", "--nickname", "a", "--shortcut", "off")
	b.start("--name", "02::2", "--nickname", "b", "--shortcut", "off", "--mtu", "1200", "10.99.0.1")
	a.awaitLink()
	b.awaitLink()

	// The kernel drops the large packet silently. Until the kernel has taken over, a switch can return an ICMP
	// error instead, and the probe would then succeed with fragments. b cannot respond in any other way.
	nfttest.Run(t, a.Namespace, "table bridge t { chain c { type filter hook prerouting priority -300; ip frag-off & 0x3fff != 0 drop; }; }")

	require.Regexp(t, "failed +traffic", a.requireFinding("the MTU is 1376 here and 1200 there"))
	b.requireFinding("warning  daemon     MTU is 1200 here and 1376 on a")
}

// TestCheckKeepsRouterAdvertisements checks that the command that enables IPv6 forwarding does not cost
// the host its default route.
func TestCheckKeepsRouterAdvertisements(t *testing.T) {
	t.Parallel()
	h, _ := pair(t)
	h.setSysctl("ipv6/conf/eth0/accept_ra", "1")
	addAddress(t, h.Namespace, "eth0", netip.MustParseAddr("2001:db8:99::1"), 64)
	require.NoError(t, h.Do(func() error {
		return netlink.RouteAdd(&netlink.Route{Gw: netip.MustParseAddr("2001:db8:99::2").AsSlice(), Protocol: unix.RTPROT_RA})
	}))
	h.start("--ipalloc-range", range6, "--expose")
	waitFor(t, func() bool { return len(h.report().Bridge.Firewall.Exposed) > 0 })
	h.requireFinding("-> sysctl -w net/ipv6/conf/eth0/accept_ra=2 && sysctl -w net.ipv6.conf.all.forwarding=1")
}

// TestFlowRecordsBesideFirewall uses a host whose firewall does not see bridged traffic. Connections must
// be recorded exactly while that does not expose them to a rule that drops.
func TestFlowRecordsBesideFirewall(t *testing.T) {
	t.Parallel()
	nft := labtest.RequireTool(t, "nft", "nftables")
	h := newHost(t)
	h.setSysctl("bridge/bridge-nf-call-iptables", "0")
	h.setSysctl("bridge/bridge-nf-call-ip6tables", "0")
	h.nft(dropForwarded) // like Docker's chain, in which the daemon has rules of its own
	h.start("--flow-records", "--expose", "--ipalloc-range", "10.32.0.0/12,"+range6)
	client, server := h.container("client"), h.container("server")
	h.attach(api.AttachRequest{NetNS: client.Path()})
	var flows []flow
	for _, addr := range h.attach(api.AttachRequest{NetNS: server.Path()}).Addresses {
		flows = append(flows, flow{client, listenAt(t, server, addr.Addr(), 0)})
	}
	for _, rules := range []string{
		"table inet t { chain c { type filter hook forward priority 0; policy drop; }; }",
		"table inet t { chain c { type filter hook prerouting priority 0; meta nfproto ipv6 fib saddr . iif oif missing drop; }; }",
		"table ip6 t { chain c { type filter hook forward priority 0; policy drop; ip6 daddr fd00::/8 accept; }; }", // drops neighbour discovery
	} {
		waitFor(t, func() bool { return h.report().Flows.Recorder.Recording })
		before := h.report().Flows.Recorder.Recorded
		require.Empty(t, tryFlows(t, waitAtMost, flows...)())
		waitFor(t, func() bool { return h.report().Flows.Recorder.Recorded >= before+2 })

		require.NoError(t, h.Command(t.Context(), nft, rules).Run())
		waitFor(t, func() bool { return strings.Contains(h.report().Flows.Recorder.Fault, `chain "c"`) })
		require.Empty(t, tryFlows(t, waitAtMost, flows...)())
		h.nft(func(c *nftables.Conn) {
			c.DelTable(c.AddTable(&nftables.Table{Name: "t", Family: nftables.TableFamilyINet}))
			c.DelTable(c.AddTable(&nftables.Table{Name: "t", Family: nftables.TableFamilyIPv6}))
		})
	}
}

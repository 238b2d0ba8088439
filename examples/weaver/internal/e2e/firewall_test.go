package e2e

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// gateway is a host between a container and an external server. Like hosts with Docker, it drops forwarded traffic by default.
//
//	c1 --- [weave] host --- server      192.0.2.1 and .2
type gateway struct {
	*host
	server    *lab.Host
	container *lab.Namespace
}

func newGateway(t *testing.T) *gateway {
	l := labtest.New(t)
	g := &gateway{host: addHost(t, l, "192.0.2.1")}
	g.args = append(g.args, "--expose", "--ipalloc-init", "consensus=1")
	server, err := l.Host("server")
	require.NoError(t, err)
	_, err = l.Link(g.Host, server, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)
	g.server, g.container = server, g.host.container("c1")
	g.nft(dropForwarded)
	return g
}

// firewallRules is like rules, but leaves out the table that isolates named networks, and the guard of the peer ports.
func (g *gateway) firewallRules() map[string]int {
	rules := g.rules()
	maps.DeleteFunc(rules, func(chain string, _ int) bool { return strings.HasPrefix(chain, "overweave-weave peer-") })
	maps.DeleteFunc(rules, func(chain string, _ int) bool { return strings.HasPrefix(chain, "overweave-networks-") })
	return rules
}

// dropForwarded makes a host drop forwarded traffic that no rule accepts.
func dropForwarded(c *nftables.Conn) {
	policy := nftables.ChainPolicyDrop
	chain := forwardChain()
	chain.Policy = &policy
	c.AddTable(chain.Table)
	c.AddChain(chain)
}

// forwardChain is the chain FORWARD of iptables-nft.
func forwardChain() *nftables.Chain {
	return &nftables.Chain{
		Name: "FORWARD", Table: &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"}, Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
	}
}

// nft calls fn with a connection to nftables in the host's namespace, and commits the changes.
func (h *host) nft(fn func(*nftables.Conn)) {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() error {
		conn, err := nftables.New()
		require.NoError(h.t, err)
		fn(conn)
		return conn.Flush()
	}))
}

// rules returns the number of rules in each chain of the host.
func (h *host) rules() map[string]int {
	h.t.Helper()
	counts := map[string]int{}
	h.nft(func(conn *nftables.Conn) {
		chains, err := conn.ListChains()
		require.NoError(h.t, err)
		for _, c := range chains {
			if c.Name == "tunnel-translated" { // package nftables cannot decode its "ct original" expressions
				continue
			}
			rules, err := conn.GetRules(c.Table, c)
			require.NoError(h.t, err)
			counts[c.Table.Name+" "+c.Name] = len(rules)
		}
	})
	return counts
}

// forward enables IPv4 forwarding on the host.
func (g *gateway) forward() {
	g.t.Helper()
	require.NoError(g.t, g.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
}

// connect attaches the container with a default route via the host. It returns the addresses of host and container on the overlay.
func (g *gateway) connect() (own, containers netip.Addr) {
	g.t.Helper()
	att := g.attach(api.AttachRequest{NetNS: g.container.Path(), ID: "c1"})
	waitFor(g.t, func() bool { return len(g.report().Bridge.Firewall.Exposed) == 1 })
	own = g.report().Bridge.Addresses[0].Addr()
	require.NoError(g.t, g.container.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: own.AsSlice()}) }))
	return own, att.Addresses[0].Addr()
}

// requireCaller connects from one place to another, and checks the source address that the server sees.
func requireCaller(t *testing.T, want netip.Addr, from, to *lab.Namespace, at netip.Addr) {
	t.Helper()
	ln, err := to.Listen("tcp", netip.AddrPortFrom(at, 0).String())
	require.NoError(t, err)
	defer ln.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, err := from.DialContext(ctx, "tcp", ln.Addr().String())
	require.NoError(t, err)
	defer out.Close()
	in, err := ln.Accept()
	require.NoError(t, err)
	defer in.Close()
	require.Equal(t, want.String(), in.RemoteAddr().(*net.TCPAddr).IP.String())
}

var outsideHost, outsideServer = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")

// TestOutside connects a container with an external server. Connections must work after the firewall was reloaded and after the
// daemon has ended. Finally, a reset must remove all its rules.
func TestOutside(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	before := g.rules()
	d := g.start("--mode", "bridge")
	g.report()
	require.GreaterOrEqual(t, g.rules()["filter FORWARD"], 3, "before anything can be attached")
	_, in := g.connect()
	require.Contains(t, get(t, g.socket(), "/status"), "Warning: the host does not forward")
	g.forward()
	requireCaller(t, outsideHost, g.container, g.server.Namespace, outsideServer)
	full := g.firewallRules()
	require.Subset(t, full, map[string]int{"filter FORWARD": 4, "overweave-weave postrouting": 5})
	require.Positive(t, full["overweave-weave subnet-routes"], "the host is restricted")

	g.nft(func(c *nftables.Conn) { c.FlushChain(forwardChain()) })
	waitFor(t, func() bool { return g.report().Bridge.Firewall.Repairs == 1 })
	requireCaller(t, outsideHost, g.container, g.server.Namespace, outsideServer)
	require.Contains(t, get(t, g.socket(), "/status"), "Firewall: open for the overlay")

	end(t, d, syscall.SIGTERM)
	require.Equal(t, full, g.firewallRules(), "a container is attached")
	requireCaller(t, outsideHost, g.container, g.server.Namespace, outsideServer)
	var log bytes.Buffer
	cmd := g.command("--mode", "bridge", "--no-masquerade", "--log-level", "info")
	cmd.Stderr = &log
	require.NoError(t, cmd.Start())
	waitFor(t, func() bool { _, err := g.client().Report(t.Context()); return err == nil })
	require.Equal(t, map[string]int{"filter FORWARD": 4}, g.firewallRules())
	require.NoError(t, g.server.Do(func() error {
		return netlink.RouteAdd(&netlink.Route{Gw: outsideHost.AsSlice()})
	}))
	requireCaller(t, in, g.container, g.server.Namespace, outsideServer)
	requireCaller(t, outsideServer, g.server.Namespace, g.container, in)

	require.NoError(t, g.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
	end(t, cmd, syscall.SIGTERM)
	require.Contains(t, log.String(), `msg="firewall rules updated" added="" removed=`)
	g.reset()
	require.Equal(t, before, g.rules())
}

// TestFilteredOverlay uses two hosts that filter bridged traffic and drop it by default.
func TestFilteredOverlay(t *testing.T) {
	t.Parallel()
	labtest.Require(t)
	ctx, c := newCluster(t, "", "--mode", "bridge")
	for _, h := range c.Hosts {
		require.NoError(t, h.Do(func() error {
			const setting = "/proc/sys/net/bridge/bridge-nf-call-iptables"
			if err := os.WriteFile(setting, []byte("1"), 0); err != nil {
				labtest.Unavailable(t, fmt.Errorf("the kernel does not filter what is bridged: %w", err))
			}
			conn, err := nftables.New()
			require.NoError(t, err)
			dropForwarded(conn)
			return conn.Flush()
		}))
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range c.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	require.NoError(t, c.Hosts[0].Reach(ctx, c.Hosts[1].Address.Addr()))
}

// TestFirewallInStatus checks that the status follows the rules of other programs, and that it calls the
// firewall open only if no rule is in the way.
func TestFirewallInStatus(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	g := newGateway(t)
	if err := g.Do(func() error { return os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("1"), 0) }); err != nil {
		labtest.Unavailable(t, fmt.Errorf("the kernel does not filter what is bridged: %w", err))
	}
	g.start("--mode", "bridge", "--expose=false")
	g.attach(api.AttachRequest{NetNS: g.container.Path(), ID: "c1"})
	const open, chain = "Firewall: open for the overlay", "the chain c of the nftables table mine drops traffic between containers"
	for _, tt := range []struct{ rules, says string }{
		{`iifname "weave" drop`, "Firewall: rule 1 of " + chain},
		{`iifname "weave" tcp dport 25 drop`, open},
		{`counter; ip saddr 10.0.0.0/8 drop`, "Firewall: rule 2 of " + chain},
		{`iifname "weave" meta mark 1 accept; drop`, "Warning: cannot tell whether the firewall accepts"},
		{`ip saddr 10.32.0.0/12 accept; drop`, open},
	} {
		nfttest.Run(t, g.Namespace, "table inet mine {}; flush table inet mine; table inet mine { chain c { type filter hook forward priority 0; "+tt.rules+"; }; }")
		var status string
		waitFor(t, func() bool { status = get(t, g.socket(), "/status"); return strings.Contains(status, tt.says) })
		require.Equal(t, tt.says == open, strings.Contains(status, open), status)
	}
}

// TestFirewallOfKilledDaemon checks that the rules of a killed daemon are removed by `weaver reset`, or by the next daemon with a
// different bridge.
func TestFirewallOfKilledDaemon(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	before := g.rules()
	d := g.start("--mode", "bridge", "--weave-bridge", "other", "--expose=false")
	waitFor(t, func() bool { return g.rules()["filter FORWARD"] == 3 })
	end(t, d, syscall.SIGKILL)
	d = g.start("--mode", "bridge")
	waitFor(t, func() bool {
		rules := g.rules()
		return rules["overweave-weave postrouting"] == 5 && rules["filter FORWARD"] == 4 // none for the other bridge
	})
	end(t, d, syscall.SIGKILL)
	g.reset()
	require.Equal(t, before, g.rules())
}

// TestFirewallThatCannotBe checks that a daemon runs if its rules cannot be created, and reports that.
func TestFirewallThatCannotBe(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	g := newGateway(t)
	d := g.start("--mode", "bridge")
	g.connect()
	end(t, d, syscall.SIGKILL)
	// Only its owner can change an owned table, and the kernel removes the table when the owner exits.
	owner := g.Command(t.Context(), labtest.RequireTool(t, "nft", "nftables"), "--interactive")
	commands, err := owner.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, owner.Start())
	_, err = commands.Write([]byte("delete table ip overweave-weave\ntable ip overweave-weave { flags owner; chain taken { counter; }; }\n"))
	require.NoError(t, err)
	waitFor(t, func() bool { return g.rules()["overweave-weave taken"] == 1 })
	d = g.start("--mode", "bridge")
	require.Contains(t, get(t, g.socket(), "/status"), "Firewall: the packet filter:")
	require.NoError(t, g.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
	g.attach(api.AttachRequest{NetNS: g.host.container("c2").Path(), ID: "c2"})
	require.NoError(t, g.client().Detach(t.Context(), api.DetachRequest{ID: "c2"}))
	require.NoError(t, commands.Close())
	require.NoError(t, owner.Wait())
	end(t, d, syscall.SIGTERM)
	g.reset()
	require.Equal(t, map[string]int{"filter FORWARD": 0}, g.rules())
}

// TestKernelOutside is TestOutside with datapaths in the kernel. In one mode, the datapath's local port has the host's address.
func TestKernelOutside(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.NFTables) {
		return
	}
	for _, mode := range []string{"fastdp", "bridged_fastdp"} {
		t.Run(mode, func(t *testing.T) {
			g := newGateway(t)
			before := g.rules()
			d := g.start("--mode", mode)
			own, in := g.connect()
			g.forward()
			requireCaller(t, outsideHost, g.container, g.server.Namespace, outsideServer)
			require.NoError(t, g.server.Do(func() error {
				_, dst, err := net.ParseCIDR(fmt.Sprintf("%s/32", in))
				require.NoError(t, err)
				return netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: outsideHost.AsSlice()})
			}))
			g.says("route", "unrestrict")
			requireCaller(t, own, g.server.Namespace, g.container, in)
			g.requireFinding("IPv4 packets to a container on this host arrive")
			require.NoError(t, g.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
			end(t, d, syscall.SIGTERM)
			g.reset()
			require.Equal(t, before, g.rules())
		})
	}
}

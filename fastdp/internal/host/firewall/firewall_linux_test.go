package firewall_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var (
	filterTable  = &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"}
	forwardChain = &nftables.Chain{
		Name: "FORWARD", Table: filterTable, Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
	}
)

// nft changes the firewall in the present network namespace.
func nft(t *testing.T, fn func(*nftables.Conn)) {
	t.Helper()
	conn, err := nftables.New()
	require.NoError(t, err)
	fn(conn)
	require.NoError(t, conn.Flush())
}

// dropForwarded creates the chain FORWARD of a host with Docker, which drops by default.
func dropForwarded(t *testing.T) {
	nft(t, func(c *nftables.Conn) {
		c.AddTable(filterTable)
		chain, policy := *forwardChain, nftables.ChainPolicyDrop
		chain.Policy = &policy
		c.AddChain(&chain)
	})
}

// asRouter returns the rules of a host that routes for any machine, because these tests register no workloads.
func asRouter(f firewall.Rules) firewall.Rules {
	f.Restrictions.Lifted = true
	return f
}

func ensure(t *testing.T, f firewall.Rules) firewall.Result {
	t.Helper()
	done, err := firewall.Ensure(asRouter(f))
	require.NoError(t, err)
	return done
}

func setSetting(t *testing.T, path, value string) {
	t.Helper()
	require.NoError(t, os.WriteFile("/proc/sys/net/"+path, []byte(value), 0))
}

// filterBridges enables filtering of bridged traffic in the network namespace.
func filterBridges(t *testing.T) {
	const path = "bridge/bridge-nf-call-iptables"
	if _, err := os.Stat("/proc/sys/net/" + path); err != nil {
		labtest.Unavailable(t, fmt.Errorf("the kernel does not filter what is bridged: %w", err))
	}
	setSetting(t, path, "1")
}

// caller connects from one place to another, and returns the source address that the server sees. The first packet must not be
// lost.
func caller(t *testing.T, from, to *lab.Namespace, at string, limit time.Duration) (netip.Addr, error) {
	t.Helper()
	ln, err := to.Listen("tcp", net.JoinHostPort(at, "0"))
	require.NoError(t, err)
	defer ln.Close()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	out, err := from.DialContext(ctx, "tcp", ln.Addr().String())
	if err != nil {
		return netip.Addr{}, err
	}
	defer out.Close()
	require.Zero(t, retransmissions(t, out))
	in, err := ln.Accept()
	require.NoError(t, err)
	defer in.Close()
	return netip.MustParseAddrPort(in.RemoteAddr().String()).Addr(), nil
}

// retransmissions returns how many segments of a TCP connection were sent again.
func retransmissions(t *testing.T, conn net.Conn) (n uint32) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO)
		require.NoError(t, err)
		n = info.Total_retrans
	}))
	return n
}

func requireCaller(t *testing.T, want string, from, to *lab.Namespace, at string) {
	t.Helper()
	seen, err := caller(t, from, to, at, time.Minute)
	require.NoError(t, err)
	require.Equal(t, want, seen.String())
}

func requireUnreachable(t *testing.T, from, to *lab.Namespace, at string) {
	t.Helper()
	_, err := caller(t, from, to, at, 300*time.Millisecond)
	var timeout net.Error
	require.True(t, errors.As(err, &timeout) && timeout.Timeout(), "%v", err)
}

// a1 --- [weave] --- a2      in a host that filters bridged traffic and drops by default
func TestFilteredBridgePasses(t *testing.T) {
	h, c := newHost(t, labtest.New(t), "a", 2)
	for i, c := range c {
		attach(t, h, attachment(c, i+1))
	}
	within(t, h, func() {
		filterBridges(t)
		dropForwarded(t)
	})
	requireUnreachable(t, c[0], c[1], "10.32.0.2")
	within(t, h, func() {
		done := ensure(t, firewall.Rules{Bridge: "weave"})
		require.Len(t, done.Added, 3)
		require.Empty(t, done.Obstacles)
	})
	requireCaller(t, "10.32.0.1", c[0], c[1], "10.32.0.2")
	within(t, h, func() { require.NoError(t, firewall.Remove("weave")) })
	requireUnreachable(t, c[0], c[1], "10.32.0.2")
}

// outside is an external host, connected to a host with a bridge that drops forwarded traffic by default.
//
//	a1 --- [weave] host --- server      .9 on weave; 192.0.2.1 and .2
func outside(t *testing.T) (h, server *lab.Host, c *lab.Namespace) {
	l := labtest.New(t)
	h, behind := newHost(t, l, "a", 1)
	server, err := l.Host("server")
	require.NoError(t, err)
	_, err = l.Link(h, server, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)
	attach(t, h, attachment(behind[0], 1))
	within(t, h, func() {
		_, err := device.AddAddress("weave", prefix(9))
		require.NoError(t, err)
		setSetting(t, "ipv4/ip_forward", "1")
		dropForwarded(t)
	})
	addRoute(t, behind[0], "0.0.0.0/0", "10.32.0.9")
	return h, server, behind[0]
}

func addRoute(t *testing.T, where interface{ Do(func() error) error }, to, by string) {
	t.Helper()
	dst, err := netlink.ParseIPNet(to)
	require.NoError(t, err)
	within(t, where, func() { require.NoError(t, netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: net.ParseIP(by)})) })
}

func TestMasquerade(t *testing.T) {
	h, server, c := outside(t)
	requireUnreachable(t, c, server.Namespace, "192.0.2.2")
	rules := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}, Masquerade: true}
	within(t, h, func() { require.Empty(t, ensure(t, rules).Obstacles) })
	requireCaller(t, "192.0.2.1", c, server.Namespace, "192.0.2.2")
	addRoute(t, server, "10.32.0.0/12", "192.0.2.1")
	requireCaller(t, "10.32.0.9", server.Namespace, c, "10.32.0.1")

	rules.Masquerade = false
	within(t, h, func() {
		require.Equal(t, 4, ensure(t, rules).Removed)
		for _, line := range filterDump(t) {
			require.NotContains(t, line, "overweave-weave")
		}
	})
	requireCaller(t, "10.32.0.1", c, server.Namespace, "192.0.2.2")
	requireCaller(t, "192.0.2.2", server.Namespace, c, "10.32.0.1")
	rules.Exposed = nil
	within(t, h, func() { require.Equal(t, 1, ensure(t, rules).Removed) })
	requireUnreachable(t, server.Namespace, c, "10.32.0.1")
}

// TestManyLocalAddresses exempts more containers from masquerading than a bridge has ports.
func TestManyLocalAddresses(t *testing.T) {
	h, server, c := outside(t)
	addRoute(t, server, "10.32.0.0/12", "192.0.2.1")
	rules := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}, Masquerade: true}
	for addr := netip.MustParseAddr("10.32.0.1"); len(rules.Local) < 3000; addr = addr.Next() {
		rules.Local = append(rules.Local, addr)
	}
	within(t, h, func() { ensure(t, rules) })
	requireCaller(t, "192.0.2.2", server.Namespace, c, "10.32.0.1")

	rules.Local = rules.Local[1:]
	within(t, h, func() { require.Equal(t, firewall.Result{}, ensure(t, rules), "no rule changes") })
	requireCaller(t, "10.32.0.9", server.Namespace, c, "10.32.0.1")
	within(t, h, func() { require.NoError(t, firewall.Remove("weave")) })
}

// TestMulticastKeepsItsSource checks that bridged multicast frames are not masqueraded if bridged traffic is filtered.
func TestMulticastKeepsItsSource(t *testing.T) {
	h, c := newHost(t, labtest.New(t), "a", 2)
	for i, c := range c {
		attach(t, h, attachment(c, i+1))
	}
	within(t, h, func() {
		filterBridges(t)
		ensure(t, firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}, Masquerade: true})
		_, err := device.AddAddress("weave", prefix(9)) // which it would get
		require.NoError(t, err)
	})
	group := &net.UDPAddr{IP: net.IPv4(224, 1, 2, 3), Port: 5000}
	var received *net.UDPConn
	within(t, c[1], func() {
		ethwe, err := net.InterfaceByName("ethwe")
		require.NoError(t, err)
		received, err = net.ListenMulticastUDP("udp4", ethwe, group)
		require.NoError(t, err)
	})
	defer received.Close()
	sender, err := c[0].ListenPacket("udp4", "10.32.0.1:0")
	require.NoError(t, err)
	defer sender.Close()
	_, err = sender.WriteTo([]byte("x"), group)
	require.NoError(t, err)
	require.NoError(t, received.SetReadDeadline(time.Now().Add(patience)))
	_, from, err := received.ReadFrom(make([]byte, 10))
	require.NoError(t, err)
	require.Equal(t, sender.LocalAddr().String(), from.String())
}

// TestNothingIsMissingMeanwhile changes the rules continuously while containers open connections.
func TestNothingIsMissingMeanwhile(t *testing.T) {
	labtest.Heavy(t)
	h, server, c := outside(t)
	few := firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{prefix(9)}, Masquerade: true}
	many := few
	many.Exposed = append(many.Exposed, netip.MustParsePrefix("10.50.0.1/16"))
	within(t, h, func() { ensure(t, few) })
	changed := make(chan error, 1)
	go func() {
		changed <- h.Do(func() error {
			for range 100 {
				for _, f := range []firewall.Rules{many, few} {
					if done, err := firewall.Ensure(asRouter(f)); err != nil || len(done.Added)+done.Removed == 0 {
						return fmt.Errorf("%+v, %w", done, err)
					}
				}
			}
			return nil
		})
	}()
	for connections := 0; ; connections++ {
		select {
		case err := <-changed:
			require.NoError(t, err)
			require.Positive(t, connections)
			return
		default:
			requireCaller(t, "192.0.2.1", c, server.Namespace, "192.0.2.2")
		}
	}
}

// The Keeper notices at once when another program creates the FORWARD chain, or removes the rules there.
func TestForwardChainIsWatched(t *testing.T) {
	h, _ := newHost(t, labtest.New(t), "a", 0)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	seen, ended := make(chan struct{}, 100), make(chan error, 1)
	go func() {
		ended <- h.Do(func() error { return firewall.WatchForward(ctx, func() { seen <- struct{}{} }) })
	}()
	notified := func() {
		t.Helper()
		select {
		case <-seen:
		case <-ctx.Done():
			require.Fail(t, "not notified")
		}
	}
	notified() // it listens
	nfttest.Run(t, h.Namespace, "table ip other { chain FORWARD { counter; }; }")
	nfttest.Run(t, h.Namespace, "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }")
	notified()
	within(t, h, func() { ensure(t, firewall.Rules{Bridge: "weave"}) })
	require.Empty(t, seen)
	nfttest.Run(t, h.Namespace, "add rule ip filter FORWARD ip saddr 192.0.2.2 drop")
	notified()
	nfttest.Run(t, h.Namespace, "flush ruleset")
	notified()
	cancel()
	require.NoError(t, <-ended)
}

package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam/network"
)

// newDNSHost returns a host whose daemon runs the DNS server on the default addresses.
func newDNSHost(t *testing.T) *host {
	h := newHost(t)
	h.args = slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" })
	h.args = append(h.args, "--ipalloc-init", "consensus=1", "--resolv-conf", "/dev/null")
	return h
}

// setResolvConf sets the contents of /etc/resolv.conf for the host's daemons and checks. The machine's own file
// would otherwise decide on which addresses the DNS server listens.
func (h *host) setResolvConf(text string) { h.setResolvConfFor(weaverPath(h.t), text) }

// setResolvConfFor is like setResolvConf, and makes the host use the given weaver command.
func (h *host) setResolvConfFor(weaver, text string) {
	file := filepath.Join(h.dir, "etc-resolv.conf")
	require.NoError(h.t, os.WriteFile(file, []byte(text), 0o644))
	h.program = filepath.Join(h.dir, "weaver")

	// The script sets LISTEN_PID as systemd would, so that a released daemon finds the kept sockets too.
	script := fmt.Sprintf(`#!/bin/sh
		[ -z "$LISTEN_PID" ] || LISTEN_PID=$$
		exec unshare --mount sh -ec '[ ! -e /etc/resolv.conf ] || mount -n --bind %s /etc/resolv.conf; exec "$@"' sh %q "$@"`, file, weaver)
	require.NoError(h.t, os.WriteFile(h.program, []byte(script), 0o755))
}

func hasProblem(h *host, code problem.Code) bool {
	return slices.ContainsFunc(h.report().Problems, func(p problem.Problem) bool { return p.Code == code })
}

func TestDNSFollowsAddresses(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	addBridge := func(name, addr string) netlink.Link {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, Flags: net.FlagUp}}
		require.NoError(t, h.Do(func() error { return netlink.LinkAdd(bridge) }))
		addAddress(t, h.Namespace, name, netip.MustParseAddr(addr), 24)
		return bridge
	}
	for _, addr := range []string{"192.0.2.1", "192.0.2.2"} {
		addAddress(t, h.Namespace, "lo", netip.MustParseAddr(addr), 32)
	}
	addBridge("virbr0", "192.168.122.1")
	h.setResolvConf("")
	other, err := h.ListenPacket("udp4", "192.0.2.2:53")
	require.NoError(t, err)
	defer other.Close()
	h.start("--expose", "--ipv6")
	resolves := func(from *lab.Namespace, server netip.Addr, name string) bool {
		r := askDNS(t.Context(), from, netip.AddrPortFrom(server, 53).String(), name, dns.TypeA)
		return r != nil && len(r.Answer) == 1
	}
	hostResolves := func(server string) bool {
		return resolves(h.Namespace, netip.MustParseAddr(server), "web.weave.local.")
	}

	t.Log("the host's address in a network answers as soon as a workload is attached")
	c, member := h.container("c1"), h.container("c2")
	att := h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{"web", "*.apps.weave.local"}, Resolver: true, DefaultRoute: true})
	require.True(t, resolves(c, att.Resolver, "shop.apps.weave.local."))
	waitFor(t, func() bool { return resolves(h.Namespace, att.Gateway6, "web.weave.local.") })
	unnamed, _ := dns.ReverseAddr(att.Resolver.String())
	require.Equal(t, dns.RcodeNameError, askDNS(t.Context(), c, att.Resolver.String()+":53", unnamed, dns.TypePTR).Rcode)
	_, err = h.client().CreateNetwork(t.Context(), network.Network{Name: "shop"})
	require.NoError(t, err)
	named := h.attach(api.AttachRequest{NetNS: member.Path(), Network: "shop", Names: []string{"db"}, Resolver: true})
	require.True(t, resolves(member, named.Resolver, "db.weave.local."))
	require.True(t, hostResolves("127.0.0.1"))
	require.True(t, hostResolves("192.0.2.1"))

	t.Log("hundreds of floating addresses, and Docker's bridge")
	floating := netip.MustParseAddr("198.18.0.0")
	for range 300 {
		floating = floating.Next()
		addAddress(t, h.Namespace, "lo", floating, 32)
	}
	docker := addBridge("docker0", "172.17.0.1")
	waitFor(t, func() bool { return hostResolves(floating.String()) && hostResolves("172.17.0.1") })
	require.Equal(t, "172.17.0.1", get(t, h.socket(), "/dns-address"))
	require.NoError(t, h.Do(func() error { return netlink.LinkDel(docker) }))
	waitFor(t, func() bool { return h.report().DNS.Address == att.Resolver.String()+":53" })

	t.Log("libvirt can start its server, and the addresses of other servers are no problem")
	late, err := h.ListenPacket("udp4", "192.168.122.1:53")
	require.NoError(t, err)
	require.NoError(t, late.Close())
	require.False(t, hasProblem(h, problem.DNSNotListening))
}

// TestDNSBesideSystemResolver checks that the daemon leaves port 53 of the host's addresses to other programs.
func TestDNSBesideSystemResolver(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ resolvConf, running string }{
		"running":        {running: "127.0.2.1:53"},
		"starting later": {resolvConf: "nameserver 127.0.0.53\n"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newDNSHost(t)
			h.setResolvConf(c.resolvConf)
			listen := func(addr string) {
				conn, err := h.ListenPacket("udp4", addr)
				require.NoError(t, err)
				t.Cleanup(func() { conn.Close() })
			}
			addAddress(t, h.Namespace, "lo", netip.MustParseAddr("192.0.2.1"), 32)
			if c.running != "" {
				listen(c.running)
			} else if _, err := os.Stat("/etc/resolv.conf"); err != nil {
				t.Skip("no mount point:", err)
			}
			h.start("--expose")
			att := h.attach(api.AttachRequest{NetNS: h.container("c1").Path(), Resolver: true})
			for _, addr := range []string{"127.0.0.53:53", "127.0.0.1:53", "192.0.2.1:53"} {
				listen(addr)
			}
			require.Equal(t, netip.AddrPortFrom(att.Resolver, 53).String(), h.report().DNS.Address)
		})
	}
}

// TestWildcardBesideSystemResolver checks that Weave Net's default value still works beside systemd-resolved.
func TestWildcardBesideSystemResolver(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	stub, err := h.ListenPacket("udp4", "127.0.0.53:53")
	require.NoError(t, err)
	defer stub.Close()
	h.start("--expose", "--dns-listen-address", "0.0.0.0:53")
	att := h.attach(api.AttachRequest{NetNS: h.container("c1").Path(), Resolver: true})
	require.Equal(t, netip.AddrPortFrom(att.Resolver, 53).String(), h.report().DNS.Address)
}

func TestDNSBesideWildcardServer(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	everywhere, err := h.ListenPacket("udp4", ":53")
	require.NoError(t, err)
	defer everywhere.Close()
	h.fails("--dns-listen-address", "--dns-listen-address", "127.0.0.1:53")

	// With this flag, the daemon binds port 53 itself on every kernel.
	h.start("--expose", "--dns-listen-address", "0.0.0.0:53")
	request := api.AttachRequest{NetNS: h.container("c1").Path(), DefaultRoute: true}
	h.attach(request)
	require.True(t, hasProblem(h, problem.DNSNotListening))

	require.NoError(t, everywhere.Close())
	waitFor(t, func() bool {
		h.attach(request) // it binds at once, whereas the timer takes 10 seconds
		return !hasProblem(h, problem.DNSNotListening)
	})
	require.NotEmpty(t, h.report().DNS.Address)
}

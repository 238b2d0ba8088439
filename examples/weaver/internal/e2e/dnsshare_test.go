package e2e

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var (
	dnsOnLAN      = netip.MustParseAddrPort("192.0.2.1:53")
	dnsOnDocker   = netip.MustParseAddrPort("172.17.0.1:53")
	dnsOnLoopback = netip.MustParseAddrPort("127.0.0.1:53")
)

// newSharingHost returns a host without a resolver of its own, which has a LAN address and Docker's bridge.
func newSharingHost(t *testing.T) *host {
	h := newDNSHost(t)
	if err := h.Do(hostnet.CheckDNSSharing); err != nil {
		labtest.Unavailable(t, err)
	}
	h.setResolvConf("")
	h.args = append(h.args, "--expose")
	setForwarding(t, h.Namespace, "1")

	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "docker0", Flags: net.FlagUp}}
	require.NoError(t, h.Do(func() error { return netlink.LinkAdd(bridge) }))
	addAddress(t, h.Namespace, "docker0", dnsOnDocker.Addr(), 16)
	addAddress(t, h.Namespace, "lo", dnsOnLAN.Addr(), 32)
	return h
}

// attachWeb attaches the container whose name sendQuery asks for.
func (h *host) attachWeb() (*lab.Namespace, api.Attachment) {
	c := h.container("web")
	return c, h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{"web"}, Resolver: true, DefaultRoute: true})
}

// requireOverlayNames checks that the daemon answers at each address, over UDP and TCP.
func requireOverlayNames(t *testing.T, from *lab.Namespace, servers ...netip.AddrPort) {
	t.Helper()
	for _, server := range servers {
		sendQuery(t, from, "udp", server)()
		sendQuery(t, from, "tcp", server)()
	}
}

// knowsPrinter reports whether a server resolves the name that only dnsmasq has.
func (h *host) knowsPrinter(network string, server netip.AddrPort) bool {
	response, err := exchangeDNS(h.t, h.Namespace, network, server.String(), "printer.example.")
	return err == nil && len(response.Answer) == 1
}

// startDNSMasq starts a name server, and waits until it answers at an address.
func (h *host) startDNSMasq(at netip.AddrPort, flags ...string) (stop func()) {
	return h.startDNSMasqIn(h.Namespace, at, flags...)
}

// startDNSMasqIn is like startDNSMasq for a server in one of the host's containers.
func (h *host) startDNSMasqIn(ns *lab.Namespace, at netip.AddrPort, flags ...string) (stop func()) {
	program := labtest.RequireTool(h.t, "dnsmasq", "dnsmasq-base")
	flags = append(flags, "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--address=/printer.example/192.0.2.9")
	cmd := ns.Command(h.t.Context(), program, flags...)
	require.NoError(h.t, cmd.Start())

	stop = func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	h.t.Cleanup(stop)

	waitFor(h.t, func() bool { return h.knowsPrinter("tcp", at) })
	require.True(h.t, h.knowsPrinter("udp", at))
	return stop
}

// TestDNSSharesPort starts and restarts another name server while the daemon runs.
func TestDNSSharesPort(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{
		"wildcard":     nil,
		"each address": {"--bind-interfaces", "--except-interface=docker0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newSharingHost(t)
			upstreams := filepath.Join(h.dir, "upstreams")
			require.NoError(t, os.WriteFile(upstreams, []byte("nameserver 127.0.0.1\n"), 0o644))
			h.args = append(h.args, "--ipv6", "--resolv-conf", upstreams)
			daemon := h.start()

			c, att := h.attachWeb()
			overlay := netip.AddrPortFrom(att.Resolver, 53)
			overlay6 := netip.AddrPortFrom(att.Gateway6, 53)
			waitFor(t, func() bool { return askDNS(t.Context(), c, overlay6.String(), "web.weave.local.", dns.TypeA) != nil })
			requireOverlayNames(t, h.Namespace, dnsOnLoopback, dnsOnLAN)

			requireBoth := func() {
				t.Helper()
				requireOverlayNames(t, c, overlay, overlay6)
				if name == "wildcard" {
					require.True(t, h.knowsPrinter("udp", dnsOnDocker))
				} else {
					requireOverlayNames(t, c, dnsOnDocker)
				}
				require.True(t, h.knowsPrinter("udp", dnsOnLoopback))

				// The daemon has to notice that its upstream address is not its own any more.
				waitFor(t, func() bool { return h.knowsPrinter("udp", overlay) })
				require.False(t, hasProblem(h, problem.DNSNotListening))
			}

			stop := h.startDNSMasq(dnsOnLAN, flags...)
			requireBoth()

			stop()
			h.startDNSMasq(dnsOnLAN, flags...)
			requireBoth()

			t.Log("the daemon starts after the other server")
			end(t, daemon, syscall.SIGTERM)
			require.NotContains(t, h.checked(), "port 53")
			h.start()
			waitFor(t, func() bool { return h.report().DNS.Address != "" })
			requireBoth()
		})
	}
}

// TestDNSLeavesDockerBridge checks that another server has the address of Docker's bridge for as long as it runs.
func TestDNSLeavesDockerBridge(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, flags := range map[string][]string{
		"wildcard":     nil,
		"that address": {"--bind-interfaces", "--listen-address=172.17.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newSharingHost(t)
			h.start()
			c, att := h.attachWeb()
			overlay := netip.AddrPortFrom(att.Resolver, 53)
			sandbox := h.tenant("sandbox", api.AttachRequest{AllowTo: "web", DefaultRoute: true})
			requireOverlayNames(t, sandbox.Namespace, dnsOnDocker)

			socket, err := sandbox.DialContext(t.Context(), "udp", dnsOnDocker.String())
			require.NoError(t, err)
			defer socket.Close()
			openSocketWorks := func() bool {
				query := new(dns.Msg).SetQuestion("printer.example.", dns.TypeA)
				_, _, err := new(dns.Client).ExchangeWithConn(query, &dns.Conn{Conn: socket})
				return err == nil
			}
			waitFor(t, openSocketWorks)

			// The other server knows nothing about access rules.
			requireScreened := func() {
				t.Helper()
				response := askDNS(t.Context(), sandbox.Namespace, dnsOnDocker.String(), "printer.example.", dns.TypeA)
				require.True(t, response == nil || len(response.Answer) == 0, response)
			}

			stop := h.startDNSMasq(dnsOnDocker, flags...)
			requireScreened()
			waitFor(t, func() bool { return h.report().DNS.Address == overlay.String() })
			requireScreened()
			waitFor(t, func() bool { return !openSocketWorks() })
			requireOverlayNames(t, c, overlay)
			require.False(t, hasProblem(h, problem.DNSNotListening))

			stop()
			waitFor(t, func() bool { return askDNS(t.Context(), c, dnsOnDocker.String(), "web.weave.local.", dns.TypeA) != nil })
			requireOverlayNames(t, h.Namespace, dnsOnDocker)
		})
	}
}

// With a list of interfaces, dnsmasq binds the wildcard address, and drops the queries from other interfaces.
func TestDNSReportsSilentServer(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newSharingHost(t)
	stop := h.startDNSMasq(dnsOnLAN, "--interface=lo")
	h.start()
	waitFor(t, func() bool { return hasProblem(h, problem.DNSNotListening) })

	stop()
	h.startDNSMasq(dnsOnDocker, "--interface=docker0")
	waitFor(t, func() bool { return !hasProblem(h, problem.DNSNotListening) })
}

// TestDNSWithoutSharing checks that the daemon binds port 53 if another program has the port of its sockets.
func TestDNSWithoutSharing(t *testing.T) {
	t.Parallel()
	h := newSharingHost(t)
	other, err := h.ListenPacket("udp4", ":253")
	require.NoError(t, err)
	defer other.Close()

	h.start()
	c, att := h.attachWeb()
	requireOverlayNames(t, c, netip.AddrPortFrom(att.Resolver, 53), dnsOnDocker)
	require.True(t, hasProblem(h, problem.DNSPortNotShared))
}

// TestDNSRulesAcrossReleases upgrades from the last release and rolls back. Each daemon finds the other's rules and sockets.
func TestDNSRulesAcrossReleases(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newSharingHost(t)
	h.store = daemontest.NewDescriptorStore(t)
	released := releasedWeaver(t)
	h.setResolvConfFor(released, "")

	daemon := h.start()
	c, att := h.attachWeb()

	restart := func(program string) {
		t.Helper()
		end(t, daemon, syscall.SIGTERM)
		h.setResolvConfFor(program, "")
		daemon = h.start()

		require.False(t, hasProblem(h, problem.DNSNotListening))
		requireOverlayNames(t, c, netip.AddrPortFrom(att.Resolver, 53))
	}

	for _, program := range []string{weaverPath(t), released} {
		restart(program)
		requireOverlayNames(t, c, dnsOnDocker)
	}

	t.Log("after the upgrade, a DNS filter has Docker's bridge")
	h.startDNSMasq(dnsOnLAN)
	restart(weaverPath(t))
	require.True(t, h.knowsPrinter("udp", dnsOnDocker))
	require.True(t, h.knowsPrinter("tcp", dnsOnDocker))
}

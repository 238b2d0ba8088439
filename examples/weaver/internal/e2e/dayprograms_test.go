package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/ordinary"
)

// publishingRules publish port 53 of a container with destination NAT alone, so that no socket reveals it.
const publishingRules = `table ip runtime {
	chain incoming { type nat hook prerouting priority -100; fib daddr type local meta l4proto { tcp, udp } th dport 53 dnat to 172.17.0.3; }
	chain outgoing { type nat hook postrouting priority 100; ip daddr 172.17.0.3 masquerade; }
}`

// addDockerContainer returns a namespace on Docker's bridge.
func (h *host) addDockerContainer(name, addr string) *lab.Namespace {
	c := h.container(name)
	ns, err := os.Open(c.Path())
	require.NoError(h.t, err)
	defer ns.Close()

	at(h.t, h, "docker0", func(bridge netlink.Link) error {
		port := netlink.NewLinkAttrs()
		port.Name = name
		port.MasterIndex = bridge.Attrs().Index
		return netlink.LinkAdd(&netlink.Veth{LinkAttrs: port, PeerName: "eth0", PeerNamespace: netlink.NsFd(ns.Fd())})
	})

	configureLink(h.t, h.Namespace, name)
	configureLink(h.t, c, "eth0", addr)
	return c
}

// TestOrdinaryDayDNSFilter runs the daemon beside a filter that containers use with --dns 172.17.0.1.
// TestDockerPublishesDNSPort has real engines.
func TestOrdinaryDayDNSFilter(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()

	// Docker's userland proxy is a socket on the wildcard address too.
	onHost := func(h *host) { h.startDNSMasq(dnsOnLAN) }
	published := func(h *host) {
		filter := h.addDockerContainer("filter", "172.17.0.3/16")
		h.startDNSMasqIn(filter, netip.MustParseAddrPort("172.17.0.3:53"))
		nfttest.Run(h.t, h.Namespace, publishingRules)
	}

	for name, test := range map[string]struct {
		startFilter func(*host)
		daemonFirst bool
	}{
		"DNS filter":                      {onHost, false},
		"DNS filter, started later":       {onHost, true},
		"published filter":                {published, false},
		"published filter, started later": {published, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			day := ordinary.Begin(t, ordinary.OtherPrograms, name)
			h := newSharingHost(t)
			app := h.addDockerContainer("app", "172.17.0.2/16")

			if !test.daemonFirst {
				test.startFilter(h)
			}
			daemon := h.start()
			web, att := h.attachWeb()
			if test.daemonFirst {
				test.startFilter(h)
			}

			lookUp := func(from *lab.Namespace, server netip.Addr, name string) {
				for _, network := range []string{"udp", "tcp"} {
					day.Call(fmt.Sprintf("look up %s over %s", name, network), func() error {
						response, err := exchangeDNS(t, from, network, netip.AddrPortFrom(server, 53).String(), name)
						if err == nil && len(response.Answer) == 0 {
							return errors.New("the wrong server has responded")
						}
						return err
					})
				}
			}
			useBoth := func() {
				h.recordLastingProblems(day)
				lookUp(app, dnsOnDocker.Addr(), "printer.example.")
				lookUp(web, att.Resolver, "web.weave.local.")
			}

			useBoth()
			end(t, daemon, syscall.SIGTERM)
			lookUp(app, dnsOnDocker.Addr(), "printer.example.")
			h.start()
			useBoth()
		})
	}
}

// TestOrdinaryDayVPN starts and restarts the daemon on a host whose VPN takes all traffic beyond the LAN.
// A cable stands for the tunnel, because the daemon meets only the VPN's device, routes and rules.
func TestOrdinaryDayVPN(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, commands := range map[string]string{
		"VPN with OpenVPN's routes": `
			ip route add 0.0.0.0/1 via 100.64.0.1
			ip route add 128.0.0.0/1 via 100.64.0.1`,
		"VPN with wg-quick's rules": `
			ip route add default via 100.64.0.1 table 51820
			ip rule add not fwmark 51820 table 51820
			ip rule add table main suppress_prefixlength 0
			echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark`,
	} {
		t.Run(name, func(t *testing.T) {
			labtest.RequireTool(t, "ip", "iproute2")
			day := ordinary.Begin(t, ordinary.OtherPrograms, name)
			c := newEmptyCluster(t, dayPath)
			c.hub = c.launch(c.newPublicHost("hub"))
			h := c.newPublicHost("a")

			// Only the VPN leads to the partner.
			far := c.addSite(h, "vpn", "100.64.0.2/24", "100.64.0.1").machine
			configureLink(t, far, "lo", partner+"/32")
			routeVia(t, h.Namespace, "0.0.0.0/0", "198.51.100.254")
			out, err := h.Command(t.Context(), "sh", "-ec", commands).CombinedOutput()
			require.NoError(t, err, "%s", out)

			traffic := newSteadyTraffic(t)
			partnerAddr := netip.MustParseAddr(partner)
			require.NoError(t, traffic.Serve(far, echoPort))
			traffic.Connect("through the VPN", h, netip.AddrPortFrom(partnerAddr, echoPort))
			traffic.Lookup(h, netip.MustParseAddrPort("100.64.0.1:53"), "intranet.example", partnerAddr)
			recordTraffic(t, day, traffic)

			c.a = c.launch(h, "--expose")
			c.b = c.launch(c.newPublicHost("b"))
			c.added = nil
			c.awaitKernelForwarding()

			// A workload's outside traffic must not bypass the VPN.
			workload := h.tenant("workload", api.AttachRequest{DefaultRoute: true})
			awaitCall(t, workload, partner, "vpn 100.64.0.2")

			c.restart(syscall.SIGTERM, h)
			recordTraffic(t, day, traffic)
			h.recordLastingProblems(day)
		})
	}
}

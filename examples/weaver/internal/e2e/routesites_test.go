package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// All of these addresses exist only in the namespaces of a test.
const (
	officeLAN, officeLAN6 = "192.168.7.0/24", "fd07::/64"
	printer, printer6     = "192.168.7.5", "fd07::5"
	partner, partner6     = "203.0.113.9", "2001:db8::9"
)

// twoSites is a host in a cloud, and an office with two gateways and a plain machine on its LAN. That machine is
// also the office's router, and has the partner's addresses. So does the cloud host, which reveals any packet that
// takes a container's own uplink.
type twoSites struct {
	t        *testing.T
	lab      *lab.Lab
	wan      *lab.Switch
	cloud    *member
	gateways []*member
	uplinks  []*lab.Link // of the gateways
	lanPorts []*lab.Link // of the gateways
	machine  *lab.Host
}

func newTwoSites(t *testing.T, flags string) *twoSites {
	s := &twoSites{t: t, lab: labtest.New(t)}
	var err error
	s.wan, err = s.lab.Switch("wan")
	require.NoError(t, err)
	lan, err := s.lab.Switch("lan")
	require.NoError(t, err)
	s.machine, err = s.lab.Host("machine")
	require.NoError(t, err)
	_, err = lan.Join(s.machine, netip.MustParsePrefix(printer+"/24"))
	require.NoError(t, err)
	configureLink(t, s.machine.Namespace, "eth0", printer6+"/64", partner+"/32", partner6+"/128")
	serveSite(t, s.machine.Namespace, "office", printer)

	var peers []string
	for i, name := range []string{"office1", "office2", "cloud"} {
		addr, upstream := fmt.Sprint("10.99.0.", i+1), printer
		m := &member{host: addHost(t, s.lab, addr), peers: slices.Concat(strings.Fields(flags), peers)}
		uplink, err := s.wan.Join(m.Host, netip.MustParsePrefix(addr+"/24"))
		require.NoError(t, err)
		setForwarding(t, m.Namespace, "1")
		if name == "cloud" {
			s.cloud, upstream = m, "127.0.0.9" // nothing listens there
			m.args = append(m.args, "--expose")
			configureLink(t, m.Namespace, "lo", partner+"/32", partner6+"/128")
			serveSite(t, m.Namespace, "cloud", "")
		} else {
			s.gateways, s.uplinks = append(s.gateways, m), append(s.uplinks, uplink)
			port, err := lan.Join(m.Host, netip.MustParsePrefix(fmt.Sprintf("192.168.7.%d/24", i+1)))
			require.NoError(t, err)
			s.lanPorts = append(s.lanPorts, port)
			configureLink(t, m.Namespace, "eth1", fmt.Sprintf("fd07::%d/64", i+1))
			routeVia(t, m.Namespace, "0.0.0.0/0", printer)
			routeVia(t, m.Namespace, "::/0", printer6)
		}
		m.args = append(m.args, "--name", fmt.Sprintf("02::%d", i+1), "--nickname", name, "--ipalloc-init", "consensus=3", "--ipv6",
			"--no-dns=false", "--resolv-conf", m.writeFile("resolv.conf", "nameserver "+upstream+"\n"))
		m.run(weaverPath(t))
		peers = append(peers, addr)
	}
	return s
}

func setForwarding(t *testing.T, ns *lab.Namespace, value string) {
	for _, name := range []string{"ipv4/ip_forward", "ipv6/conf/all/forwarding"} {
		require.NoError(t, ns.Do(func() error { return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0) }))
	}
}

// configureLink brings a device up with further addresses.
func configureLink(t *testing.T, ns *lab.Namespace, name string, addrs ...string) {
	t.Helper()
	require.NoError(t, ns.Do(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		err = netlink.LinkSetUp(link)
		for _, text := range addrs {
			addr, _ := netlink.ParseAddr(text)
			addr.Flags = syscall.IFA_F_NODAD
			err = errors.Join(err, netlink.AddrReplace(link, addr))
		}
		return err
	}))
}

func routeVia(t *testing.T, ns *lab.Namespace, subnet, gateway string) {
	t.Helper()
	_, dst, err := net.ParseCIDR(subnet)
	require.NoError(t, err)
	require.NoError(t, ns.Do(func() error { return netlink.RouteReplace(&netlink.Route{Dst: dst, Gw: net.ParseIP(gateway)}) }))
}

// addEth0 gives a container a second interface with default routes via its host, as Docker does. The host has
// the address 172.17.N.1.
func addEth0(h *host, c *lab.Namespace, n int) {
	t, port := h.t, fmt.Sprint("uplink", n)
	ns, err := os.Open(c.Path())
	require.NoError(t, err)
	defer ns.Close()
	require.NoError(t, h.Do(func() error {
		return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: port}, PeerName: "eth0", PeerNamespace: netlink.NsFd(ns.Fd())})
	}))
	v4, v6 := fmt.Sprintf("172.17.%d.", n), fmt.Sprintf("fd17:%d::", n)
	configureLink(t, h.Namespace, port, v4+"1/24", v6+"1/64")
	configureLink(t, c, "eth0", v4+"2/24", v6+"2/64")
	routeVia(t, c, "0.0.0.0/0", v4+"1")
	routeVia(t, c, "::/0", v6+"1")
}

// serveSite greets TCP clients on port 80 like a backend, and then echoes their data. Unless dnsAddr is empty, it
// also runs a DNS server there that resolves every name to the partner.
func serveSite(t *testing.T, ns *lab.Namespace, name, dnsAddr string) {
	for _, network := range []string{"tcp4", "tcp6"} {
		l, err := ns.Listen(network, ":80")
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				go func() {
					defer conn.Close()
					fmt.Fprintln(conn, name, conn.RemoteAddr().(*net.TCPAddr).IP)
					_, _ = io.Copy(struct{ io.Writer }{conn}, struct{ io.Reader }{conn}) // without a pipe for splice
				}()
			}
		}()
	}
	if dnsAddr == "" {
		return
	}
	conn, err := ns.ListenPacket("udp4", dnsAddr+":53")
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		if q := query.Question[0]; q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: net.ParseIP(partner)}}
		}
		reply.RecursionAvailable = true
		_ = w.WriteMsg(reply)
	}))
}

// A caller is a namespace or a station.
type caller interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// callSite returns the greeting of the server at an address, or "refused", or "timeout".
func callSite(from caller, addr string) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := from.DialContext(ctx, "tcp", net.JoinHostPort(addr, "80"))
	if errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EACCES) {
		return "refused"
	} else if err != nil {
		return "timeout"
	}
	defer conn.Close()
	name, source := greeting(conn, 5*time.Second)
	return name + " " + source
}

// awaitCall waits until callSite has the wanted result.
func awaitCall(t *testing.T, from caller, addr, want string) {
	t.Helper()
	var got string
	defer func() {
		if got != want {
			t.Logf("call to %s: got %q, want %q", addr, got, want)
		}
	}()
	waitFor(t, func() bool { got = callSite(from, addr); return got == want })
}

// requireRefused checks that the very next call is refused. Only a stalled test process causes a timeout.
func requireRefused(t *testing.T, from caller, addr string, why ...any) {
	t.Helper()
	var got string
	waitFor(t, func() bool { got = callSite(from, addr); return got != "timeout" })
	require.Equal(t, "refused", got, why...)
}

// awaitRoutes waits until `weaver route list` has a line with all of the words.
func (h *host) awaitRoutes(words ...string) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		for line := range strings.Lines(status.Routes(h.report())) {
			if !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(line, word) }) {
				return true
			}
		}
		return false
	})
}

// resolveAt returns the first address that a DNS server gives a container for a name, or "".
func (c *tenant) resolveAt(server, name string) (addr string) {
	_ = c.Do(func() error {
		reply, _, err := (&dns.Client{Timeout: time.Second}).Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), server+":53")
		if err == nil && len(reply.Answer) > 0 {
			addr = reply.Answer[0].(*dns.A).A.String()
		}
		return err
	})
	return addr
}

// requireFullSize sends datagrams that fill the LAN's MTU in both directions, and a megabyte over TCP.
func (s *twoSites) requireFullSize(c *tenant, addr string) {
	t := s.t
	conn, err := c.dial("tcp", netip.MustParseAddr(addr))
	require.NoError(t, err)
	defer conn.Close()
	greeting(conn, waitAtMost)
	go conn.Write(make([]byte, 1<<20))
	_, err = io.CopyN(io.Discard, conn, 1<<20)
	require.NoError(t, err)

	server, err := s.machine.ListenPacket("udp", net.JoinHostPort(addr, "80"))
	require.NoError(t, err)
	defer server.Close()
	go func() {
		buf := make([]byte, 2000)
		for n, from, err := server.ReadFrom(buf); err == nil; n, from, err = server.ReadFrom(buf) {
			_, _ = server.WriteTo(buf[:n], from)
		}
	}()
	client, err := c.dial("udp", netip.MustParseAddr(addr))
	require.NoError(t, err)
	defer client.Close()
	const size = 1500 - 40 - 8
	waitFor(t, func() bool { // the machine learns the path MTU from its first reply
		_, _ = client.Write(make([]byte, size))
		_ = client.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		n, _ := client.Read(make([]byte, 2000))
		return n == size
	})
}

package dnshosttest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	names "github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// serverVariable makes the test binary run a server. The server needs a process of its own, because all of
// its goroutines must be in the host's namespace. The value lists the addresses of its first upstreams.
const serverVariable = "OVERWEAVE_TEST_DNS_UPSTREAMS"

// maxConns is the server's limit of TCP connections.
const maxConns = 16

func TestMain(m *testing.M) {
	if upstreams, isServer := os.LookupEnv(serverVariable); isServer {
		serve(strings.Fields(upstreams))
		return
	}
	labtest.Main(m)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// runServer serves one name, and forwards other names to upstreams.
func runServer(listen, domain string, upstreams []netip.AddrPort) *dnsserver.Server {
	table := must(names.New(names.Config{Domain: domain}))
	if err := table.Register("web."+domain, "owner", netip.MustParseAddr("10.32.0.1")); err != nil {
		panic(err)
	}

	server := must(dnsserver.New(dnsserver.Config{
		Sockets:   must(dnsserver.Listen(listen)),
		Zone:      table,
		Ranges:    []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("fd00::/64")},
		MaxConns:  maxConns,
		Upstreams: func() []netip.AddrPort { return upstreams },
	}))
	go server.Run(context.Background())
	return server
}

// serve runs a server on ":53" until the standard input ends. Only its last upstream knows web.example.
// It prints the upstreams that the server is willing to use.
func serve(first []string) {
	var upstreams []netip.AddrPort
	for _, addr := range first {
		upstreams = append(upstreams, netip.MustParseAddrPort(addr))
	}
	last := runServer("127.0.0.1:5300", "example.", nil)
	server := runServer(":53", names.DefaultDomain, append(upstreams, last.Status().Address))

	fmt.Println(server.Status().Upstreams)
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// startServer runs serve on a host until the test ends, and returns what it has printed.
func startServer(t *testing.T, host *lab.Host, upstreams string) string {
	cmd := host.Command(t.Context(), must(os.Executable()))
	cmd.Env = append(os.Environ(), serverVariable+"="+upstreams)
	cmd.Stderr = os.Stderr
	must(cmd.StdinPipe()) // Wait closes it
	out := must(cmd.StdoutPipe())
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })

	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(line)
}

// requireCode asks for a name in the zone and for a name outside it, over both transports. The sockets are
// connected, so they accept only responses from the address that they have queried.
func requireCode(t *testing.T, want int, host *lab.Host, from, to string) {
	source := netip.AddrPortFrom(netip.MustParseAddr(from), 0)
	for network, local := range map[string]net.Addr{"udp": net.UDPAddrFromAddrPort(source), "tcp": net.TCPAddrFromAddrPort(source)} {
		for _, name := range []string{"web.weave.local.", "web.example."} {
			client := dns.Client{Net: network, Timeout: 20 * time.Second, Dialer: &net.Dialer{LocalAddr: local, Timeout: 20 * time.Second}}
			var response *dns.Msg
			err := host.Do(func() (err error) {
				response, _, err = client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), net.JoinHostPort(to, "53"))
				return err
			})
			require.NoError(t, err, "%s from %s to %s", network, from, to)
			require.Equal(t, want, response.Rcode, "%s from %s to %s for %s", network, from, to, name)
		}
	}
}

// addAddrs adds addresses to the first device of a host, and returns the device's index.
func addAddrs(t *testing.T, host *lab.Host, prefixes ...string) (ifindex int) {
	require.NoError(t, host.Do(func() error {
		device := must(netlink.LinkByName("eth0"))
		ifindex = device.Attrs().Index
		for _, prefix := range prefixes {
			addr := must(netlink.ParseAddr(prefix))
			addr.Flags = unix.IFA_F_NODAD
			if err := netlink.AddrAdd(device, addr); err != nil {
				return err
			}
		}
		return nil
	}))
	return ifindex
}

func TestHostWithSeveralAddresses(t *testing.T) {
	l := labtest.New(t)
	server, client := must(l.Host("server")), must(l.Host("client"))
	must(l.Link(server, client, lab.LinkConfig{}))
	addAddrs(t, server, "10.0.0.1/24", "10.0.0.2/24", "203.0.113.1/24", "fd00::1/64", "fd00::2/64", "2001:db8::1/64", "fe80::53/64")
	ifindex := addAddrs(t, client, "10.0.0.9/24", "203.0.113.9/24", "fd00::9/64", "2001:db8::9/64")

	// The kernel connects to the secondary address 10.0.0.2 from 10.0.0.1, as if it were another host.
	used := startServer(t, server, "10.0.0.1:53 10.0.0.2:53 [fd00::2]:53 [::1]:53 127.0.0.1:53")
	require.Equal(t, "[127.0.0.1:5300]", used, "the server must not forward to itself")

	for _, to := range []string{"10.0.0.1", "10.0.0.2", "203.0.113.1"} {
		requireCode(t, dns.RcodeSuccess, client, "10.0.0.9", to)
		requireCode(t, dns.RcodeRefused, client, "203.0.113.9", to)
		requireCode(t, dns.RcodeSuccess, server, "203.0.113.1", to)
	}
	for _, to := range []string{"fd00::1", "fd00::2", "2001:db8::1"} {
		requireCode(t, dns.RcodeSuccess, client, "fd00::9", to)
		requireCode(t, dns.RcodeRefused, client, "2001:db8::9", to)
		requireCode(t, dns.RcodeSuccess, server, "2001:db8::1", to)
	}
	requireCode(t, dns.RcodeSuccess, client, "fd00::9", fmt.Sprintf("fe80::53%%%d", ifindex))
}

func TestKernelWithoutIPv6(t *testing.T) {
	if !labtest.RequireKernel(t, lab.NoIPv6) {
		return
	}
	host := must(labtest.New(t).Host("server"))

	// The server must move on from an upstream for which it cannot open a socket.
	used := startServer(t, host, "[::1]:5300")
	require.Equal(t, "[[::1]:5300 127.0.0.1:5300]", used)
	requireCode(t, dns.RcodeSuccess, host, "127.0.0.1", "127.0.0.2")

	require.NoError(t, host.Do(func() error {
		for _, addr := range []string{":0", "[::]:0", "0.0.0.0:0", "localhost:0"} {
			for _, listen := range []func(string) (*dnsserver.Sockets, error){dnsserver.Listen, dnsserver.ListenAhead} {
				sockets, err := listen(addr)
				if err != nil {
					return err
				}
				_ = sockets.Close()
			}
		}
		return nil
	}))
}

// Each stranger has only one connection, so fair sharing alone would not free a slot.
func TestStrangersLeaveTCPSlotsFree(t *testing.T) {
	l := labtest.New(t)
	server, client := must(l.Host("server")), must(l.Host("client"))
	must(l.Link(server, client, lab.LinkConfig{}))
	addAddrs(t, server, "10.0.0.1/24", "203.0.113.1/24")
	addAddrs(t, client, "10.0.0.9/24")
	startServer(t, server, "")

	for i := range maxConns {
		source := net.IPv4(203, 0, 113, byte(10+i))
		addAddrs(t, client, source.String()+"/24")

		stranger := dns.Client{Net: "tcp", Timeout: 20 * time.Second, Dialer: &net.Dialer{LocalAddr: &net.TCPAddr{IP: source}}}
		var conn *dns.Conn
		require.NoError(t, client.Do(func() (err error) {
			conn, err = stranger.Dial("203.0.113.1:53")
			return err
		}))
		defer conn.Close()

		response, _, err := stranger.ExchangeWithConn(new(dns.Msg).SetQuestion("web.weave.local.", dns.TypeA), conn)
		require.NoError(t, err)
		require.Equal(t, dns.RcodeRefused, response.Rcode)
	}

	requireCode(t, dns.RcodeSuccess, client, "10.0.0.9", "10.0.0.1")
}

package dnshold

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var (
	serverAddr = netip.MustParseAddr("192.0.2.1")
	serverPort = netip.AddrPortFrom(serverAddr, dnsPort).String()
	socketPort = netip.AddrPortFrom(serverAddr, SocketPort).String()
)

// sharingHosts returns a server's host and its neighbour. Their devices leave checksums to the kernel's
// software, which would otherwise neither complete nor verify them.
func sharingHosts(t *testing.T) (server, client *lab.Namespace) {
	l := labtest.New(t)
	lan, err := l.Switch("lan")
	require.NoError(t, err)

	var hosts []*lab.Namespace
	for i := range 2 {
		h, err := l.Host(fmt.Sprint("host", i))
		require.NoError(t, err)
		link, err := lan.Join(h, netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", i+1)))
		require.NoError(t, err)

		require.NoError(t, h.Do(func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			return ethtool.SetChecksums(fd, link.Device(h), false)
		}))
		hosts = append(hosts, h.Namespace)
	}

	if err := hosts[0].Do(CheckSharing); err != nil {
		labtest.Unavailable(t, err)
	}
	return hosts[0], hosts[1]
}

func share(t *testing.T, ns *lab.Namespace, reserved ...netip.Addr) {
	addrs := Addresses{
		Shared:   []netip.Addr{serverAddr},
		Reserved: reserved,
	}
	require.NoError(t, ns.Do(func() error { return newTable(tableName("weave"), time.Hour).write(addrs) }))
}

// serve responds with a label to each datagram and each connection.
func serve(t *testing.T, ns *lab.Namespace, addr, label string) (stop func()) {
	udp, err := ns.ListenPacket("udp4", addr)
	require.NoError(t, err)
	go func() {
		for {
			_, from, err := udp.ReadFrom(make([]byte, 64))
			if err != nil {
				return
			}
			_, _ = udp.WriteTo([]byte(label), from)
		}
	}()

	tcp, err := ns.Listen("tcp4", addr)
	require.NoError(t, err)
	go func() {
		for {
			conn, err := tcp.Accept()
			if err != nil {
				return
			}
			_, _ = conn.Write([]byte(label))
			_, _ = io.Copy(io.Discard, conn)
			conn.Close()
		}
	}()

	stop = func() {
		udp.Close()
		tcp.Close()
	}
	t.Cleanup(stop)
	return stop
}

func exchange(conn net.Conn, wait time.Duration) (string, error) {
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(wait)); err != nil {
		return "", err
	}
	if _, err := conn.Write([]byte("query")); err != nil {
		return "", err
	}

	response := make([]byte, 64)
	n, err := conn.Read(response)
	return string(response[:n]), err
}

// requireResponder checks which server responds on port 53.
func requireResponder(t *testing.T, want string, clients ...*lab.Namespace) {
	t.Helper()
	for _, client := range clients {
		for _, network := range []string{"udp", "tcp"} {
			conn, err := client.DialContext(t.Context(), network, serverPort)
			require.NoError(t, err, network)
			got, err := exchange(conn, 20*time.Second)
			require.NoError(t, err, network)
			require.Equal(t, want, got, network)
		}
	}
}

func TestSharesPort(t *testing.T) {
	server, client := sharingHosts(t)
	share(t, server)
	stopOurs := serve(t, server, socketPort, "ours")
	requireResponder(t, "ours", client, server)

	t.Log("a query without a checksum")
	conn, err := client.DialContext(t.Context(), "udp", serverPort)
	require.NoError(t, err)
	raw, err := conn.(syscall.Conn).SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		require.NoError(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_NO_CHECK, 1))
	}))
	_, err = exchange(conn, 20*time.Second)
	require.NoError(t, err)

	t.Log("another server comes first, unless the address is reserved")
	serve(t, server, ":53", "theirs")
	requireResponder(t, "theirs", client, server)
	share(t, server, serverAddr)
	requireResponder(t, "ours", client, server)

	t.Log("the rules of a server that has stopped take nothing away")
	stopOurs()
	requireResponder(t, "theirs", client, server)
}

func TestSocketPortIsClosed(t *testing.T) {
	server, client := sharingHosts(t)
	share(t, server)
	socket, err := server.ListenPacket("udp4", socketPort)
	require.NoError(t, err)
	defer socket.Close()

	conn, err := client.DialContext(t.Context(), "udp", socketPort)
	require.NoError(t, err)
	_, err = exchange(conn, 100*time.Millisecond)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)

	// The socket's first datagram is the later query, which goes to port 53.
	conn, err = client.DialContext(t.Context(), "udp", serverPort)
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write([]byte("later"))
	require.NoError(t, err)

	received := make([]byte, 64)
	require.NoError(t, socket.SetDeadline(time.Now().Add(20*time.Second)))
	n, _, err := socket.ReadFrom(received)
	require.NoError(t, err)
	require.Equal(t, "later", string(received[:n]))
}

func TestSharingBesideOtherRules(t *testing.T) {
	labtest.Heavy(t)
	server, client := sharingHosts(t)
	share(t, server, serverAddr)
	serve(t, server, socketPort, "ours")

	t.Log("the rules do not turn the shortcut off")
	require.NoError(t, server.Do(func() error {
		rules, err := ruleset.Read()
		if err != nil {
			return err
		}
		return rules.CheckFiltering("weave", netip.MustParsePrefix("10.32.0.0/12"))
	}))

	t.Log("a strict firewall admits only port 53, and a runtime publishes that port")
	nfttest.Run(t, server, `table ip other {
		chain input { type filter hook input priority 0; policy drop; ct state established accept; ct state new udp dport 53 accept; ct state new tcp dport 53 accept; }
		chain output { type filter hook output priority 0; policy drop; ct state established accept; udp dport 53 accept; tcp dport 53 accept; }
		chain incoming { type nat hook prerouting priority -100; udp dport 53 redirect to :5353; tcp dport 53 redirect to :5353; }
		chain local { type nat hook output priority -100; udp dport 53 redirect to :5353; tcp dport 53 redirect to :5353; }
	}`)
	requireResponder(t, "ours", client, server)

	t.Log("the ruleset can be saved and loaded")
	nfttest.Reload(t, server)
	requireResponder(t, "ours", client, server)
}

// Access rules admit a workload's queries to Docker's bridge, so those must not reach an unknown server.
func TestYieldsDockerAddressOnlyToItsBridge(t *testing.T) {
	server, client := sharingHosts(t)
	serve(t, server, socketPort, "ours")
	serve(t, server, ":53", "theirs")

	setBridge := func(name string) {
		addrs := Addresses{
			Shared:       []netip.Addr{serverAddr},
			Docker:       []netip.Addr{serverAddr},
			DockerBridge: name,
		}
		require.NoError(t, server.Do(func() error { return newTable(tableName("weave"), time.Hour).write(addrs) }))
	}

	setBridge("docker0")
	if labtest.Full(t) {
		nfttest.Reload(t, server)
	}
	requireResponder(t, "ours", client)
	requireResponder(t, "theirs", server)

	var devices []net.Interface
	require.NoError(t, server.Do(func() (err error) {
		devices, err = net.Interfaces()
		return err
	}))
	toClient := slices.IndexFunc(devices, func(d net.Interface) bool {
		return d.Flags&net.FlagUp != 0 && d.Flags&net.FlagLoopback == 0
	})
	setBridge(devices[toClient].Name)
	requireResponder(t, "theirs", client, server)
}

// Every packet of the host passes the base chains, and a NAT chain adds four more hooks.
func TestHooksOnlyWhatIsUsed(t *testing.T) {
	server, _ := sharingHosts(t)
	rulesByBaseChain := func() map[string]int {
		counts := map[string]int{}
		require.NoError(t, server.Do(func() error {
			var conn nftables.Conn
			chains, err := conn.ListChains()
			for _, c := range chains {
				rules, errRules := conn.GetRules(c.Table, c)
				err = errors.Join(err, errRules)
				if c.Hooknum != nil {
					counts[c.Name] = len(rules)
				}
			}
			return err
		}))
		return counts
	}

	share(t, server, serverAddr)
	require.Equal(t, map[string]int{"queries": 1, "responses": 1, "reserve_incoming": 1, "reserve_local": 1}, rulesByBaseChain())

	share(t, server)
	require.Equal(t, map[string]int{"queries": 1, "responses": 1}, rulesByBaseChain())

	write(t, server, newTable(tableName("weave"), time.Hour), loopbacks)
	require.Equal(t, map[string]int{"responses": 1}, rulesByBaseChain())
}

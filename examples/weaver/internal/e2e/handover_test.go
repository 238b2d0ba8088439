package e2e

import (
	"github.com/google/nftables"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// sendQuery asks a server for the name "web" once, and returns a function that requires the answer.
func sendQuery(t *testing.T, from *lab.Namespace, network string, server netip.AddrPort) (requireAnswer func()) {
	t.Helper()
	var conn *dns.Conn
	require.NoError(t, from.Do(func() (err error) {
		conn, err = dns.Dial(network, server.String())
		return err
	}))
	require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
	require.NoError(t, conn.WriteMsg(new(dns.Msg).SetQuestion("web.weave.local.", dns.TypeA)))
	return func() {
		t.Helper()
		defer conn.Close()
		response, err := conn.ReadMsg()
		require.NoError(t, err)
		require.Len(t, response.Answer, 1, response)
	}
}

// tapIndex returns the index of the host's TAP device, or 0 if it has none.
func (h *host) tapIndex() (index int) {
	require.NoError(h.t, h.Do(func() error {
		links, err := netlink.LinkList()
		for _, l := range links {
			if l.Type() == "tuntap" {
				index = l.Attrs().Index
			}
		}
		return err
	}))
	return index
}

// isBound reports whether a UDP address of the host is in use.
func (h *host) isBound(addr string) bool {
	conn, err := h.ListenPacket("udp4", addr)
	if err != nil {
		require.ErrorIs(h.t, err, syscall.EADDRINUSE)
		return true
	}
	require.NoError(h.t, conn.Close())
	return false
}

func TestHandover(t *testing.T) {
	t.Parallel()
	labtest.RequireTAP(t)
	h := newDNSHost(t)
	h.args = append(h.args, "--expose", "--mode", "bridge", "--dns-listen-address", "bridges")
	h.store = daemontest.NewDescriptorStore(t)
	daemon := h.start()
	c := h.container("c1")
	server := netip.AddrPortFrom(h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{"web"}, Resolver: true}).Resolver, 53)
	tap := h.tapIndex()
	restart := func(signal syscall.Signal, meanwhile func(), flags ...string) {
		t.Helper()
		end(t, daemon, signal)
		meanwhile()
		daemon = h.start(flags...)
		require.False(t, hasProblem(h, problem.DNSNotListening))
		require.Equal(t, []string{"handover"}, h.store.Names())
	}
	nothing := func() {}
	// queuesQueries checks that the next run answers the queries that arrive while no daemon runs.
	queuesQueries := func(signal syscall.Signal, flags ...string) {
		t.Helper()
		var udp, tcp func()
		restart(signal, func() { udp, tcp = sendQuery(t, c, "udp", server), sendQuery(t, c, "tcp", server) }, flags...)
		udp()
		tcp()
	}

	t.Log("a restart and a crash keep the sockets and the device")
	queuesQueries(syscall.SIGTERM)
	queuesQueries(syscall.SIGKILL)
	restart(syscall.SIGKILL, func() { require.True(t, h.isBound("127.0.0.1:6783")) })
	require.Equal(t, tap, h.tapIndex())

	t.Log("a device that was deleted is replaced, and unknown files are dropped")
	restart(syscall.SIGTERM, func() {
		require.NoError(t, h.Do(func() error { return netlink.LinkDel(&netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Index: tap}}) }))
		for _, name := range []string{"handover", "future"} {
			fd, err := syscall.Open(os.DevNull, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
			require.NoError(t, err)
			h.store.Add(os.NewFile(uintptr(fd), name))
		}
	})
	require.NotContains(t, []int{0, tap}, h.tapIndex())
	queuesQueries(syscall.SIGKILL)

	t.Log("other settings replace only the sockets that they concern")
	queuesQueries(syscall.SIGKILL, "--port", "7000", "--mtu", "1300")
	require.False(t, h.isBound("127.0.0.1:6783"))
	queuesQueries(syscall.SIGKILL, "--port", "7000", "--host", "0.0.0.0", "--no-tap")
	require.Zero(t, h.tapIndex())
	restart(syscall.SIGKILL, nothing, "--dns-listen-address", "0.0.0.0:53", "--no-tap")
	require.True(t, h.isBound("127.0.0.1:53"))
	queuesQueries(syscall.SIGKILL, "--dns-listen-address", "0.0.0.0:53")
	restart(syscall.SIGKILL, nothing)
	require.False(t, h.isBound("127.0.0.1:53"))
	sendQuery(t, c, "udp", server)()
	restart(syscall.SIGKILL, nothing, "--no-dns")
	require.False(t, h.isBound(server.String()))

	t.Log("the ports are released late, as after systemctl stop")
	end(t, daemon, syscall.SIGTERM)
	late := h.store
	h.store = daemontest.NewDescriptorStore(t)
	var closing sync.WaitGroup
	closing.Go(func() {
		time.Sleep(200 * time.Millisecond)
		late.Empty()
	})
	daemon = h.start()
	closing.Wait()
	require.False(t, hasProblem(h, problem.DNSNotListening)) // the control socket responds when the daemon has started
	sendQuery(t, c, "udp", server)()

	t.Log("a daemon that cannot start gives up the sockets")
	end(t, daemon, syscall.SIGTERM)
	require.Error(t, h.command("--no-such-flag").Run())
	require.Empty(t, h.store.Names())
	waitFor(t, func() bool { return !h.isBound("127.0.0.1:6783") && h.tapIndex() == 0 }) // a child process of another test may have had a copy
}

// TestHandoverOfLoopback checks that the daemon does not mistake its own socket for a resolver of the host.
func TestHandoverOfLoopback(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	h.setResolvConf("")
	h.store = daemontest.NewDescriptorStore(t)
	daemon := h.start()
	h.attach(api.AttachRequest{NetNS: h.container("c1").Path(), Names: []string{"web"}})
	end(t, daemon, syscall.SIGKILL)
	requireAnswer := sendQuery(t, h.Namespace, "udp", netip.MustParseAddrPort("127.0.0.1:53"))
	h.start()
	requireAnswer()
}

// TestHandoverOfFallback checks that the sockets which stand in for 0.0.0.0:53 are kept only as long as another
// server uses the port.
func TestHandoverOfFallback(t *testing.T) {
	t.Parallel()
	const otherAddr = "127.0.0.9:53"
	h := newDNSHost(t)
	h.args = append(h.args, "--expose", "--dns-listen-address", "0.0.0.0:53")
	h.store = daemontest.NewDescriptorStore(t)
	var other *dnsserver.Sockets
	require.NoError(t, h.Do(func() (err error) {
		other, err = dnsserver.Listen(otherAddr)
		return err
	}))
	defer other.Close()
	daemon := h.start()
	c := h.container("c1")
	server := netip.AddrPortFrom(h.attach(api.AttachRequest{NetNS: c.Path(), Names: []string{"web"}, Resolver: true}).Resolver, 53)

	end(t, daemon, syscall.SIGTERM)
	requireAnswer := sendQuery(t, c, "udp", server)
	daemon = h.start()
	requireAnswer()

	end(t, daemon, syscall.SIGTERM)
	require.NoError(t, other.Close())
	waitFor(t, func() bool { return !h.isBound(otherAddr) }) // a child process of another test may have had a copy
	h.start()
	require.False(t, hasProblem(h, problem.DNSNotListening))
	sendQuery(t, h.Namespace, "udp", netip.MustParseAddrPort("127.0.0.1:53"))()
}

func TestQueriesWaitWithoutHandover(t *testing.T) {
	t.Parallel()
	h := newDNSHost(t)
	daemon := h.start("--expose")
	c := h.container("c1")
	server := netip.AddrPortFrom(h.attach(api.AttachRequest{NetNS: c.Path(), Resolver: true}).Resolver, 53).String()
	require.NotNil(t, askDNS(t.Context(), c, server, "web.weave.local.", dns.TypeA))
	end(t, daemon, syscall.SIGTERM)

	conn, err := c.DialContext(t.Context(), "udp", server)
	require.NoError(t, err)
	defer conn.Close()
	_, _, err = (&dns.Client{Timeout: 200 * time.Millisecond}).ExchangeWithConn(new(dns.Msg).SetQuestion("web.", dns.TypeA), &dns.Conn{Conn: conn})
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)

	h.inside("reset", "--db-prefix", filepath.Join(h.dir, "db-"))
	require.NoError(t, h.Do(func() error {
		tables, err := new(nftables.Conn).ListTables()
		for _, table := range tables {
			assert.NotContains(t, table.Name, "overweave")
		}
		return err
	}))
}

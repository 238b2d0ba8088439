package hostnet_test

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// A service is a protocol and a port.
type service struct {
	network string
	port    uint16
}

var (
	peerServices = []service{{"tcp", 6783}, {"udp", 6783}, {"udp", 6784}}

	// otherServices are next to the peer ports, and must stay open.
	otherServices = []service{{"tcp", 6784}, {"udp", 6785}}
)

// A peerRig is an exposed host with a LAN, two containers in different subnets, and a member of a named network.
// Everybody listens on all services.
type peerRig struct {
	*testing.T
	config hostnet.Config
	host   *hostnet.Host
	stop   func()

	web, db, member, lan *lab.Namespace

	mu      sync.Mutex
	arrived map[string]bool // the payloads of the received datagrams
}

func newPeerRig(t *testing.T, c hostnet.Config) *peerRig {
	c.Networks = allNetworks
	c.IPv6 = true
	r := &peerRig{T: t, config: c, arrived: map[string]bool{}}
	for _, name := range []string{"ipv4/ip_forward", "ipv6/conf/all/forwarding"} {
		require.NoError(t, os.WriteFile("/proc/sys/net/"+name, []byte("1"), 0))
	}

	r.lan = addNetwork(t, "lan0", "192.0.2.1/24", "192.0.2.2/24")
	ip(t, nil, "addr add 2001:db8::1/64 dev lan0 nodad")
	ip(t, r.lan, "addr add 2001:db8::2/64 dev eth0 nodad", "route add default via 2001:db8::1")

	r.web, r.db, r.member = newNetNS(t), newNetNS(t), newNetNS(t)
	r.start()
	r.attach(r.web, netip.Prefix{}, "10.32.0.2/24", "fd00:32::2/64")
	r.attach(r.db, netip.Prefix{}, "10.32.1.2/24", "fd00:32:0:1::2/64")
	r.attach(r.member, shop, "10.33.0.2/24", "fd00:33::2/64")

	for _, ns := range []*lab.Namespace{nil, r.web, r.db, r.lan} {
		r.serve(ns)
	}
	return r
}

func (r *peerRig) start() {
	r.host, r.stop = start(r.T, r.config, func(h *hostnet.Host) {
		addrs := prefixes("10.32.0.1/24", "10.32.1.1/24", "fd00:32::1/64", "fd00:32:0:1::1/64")
		require.NoError(r, h.Expose(hostnet.Exposure{Addresses: addrs, Masquerade: true, Restrictions: hostnet.Restrictions{Lifted: true}}))

		_, _, err := h.ExposeNetwork(r.Context(), shop, prefixes("10.33.0.1/24", "fd00:33::1/64"))
		require.NoError(r, err)
	})
}

func (r *peerRig) attach(ns *lab.Namespace, network netip.Prefix, addrs ...string) {
	a := hostnet.Attachment{NetNS: ns.Path(), Network: network, Addresses: prefixes(addrs...)}
	a.Port = "p" + a.Addresses[0].Addr().String()
	a.Gateway = a.Addresses[0].Addr().Prev()
	a.Gateway6 = a.Addresses[1].Addr().Prev()
	_, err := r.host.Attach(r.Context(), a)
	require.NoError(r, err)
}

// within calls f in a namespace, or on the host if ns is nil.
func within(ns *lab.Namespace, f func() error) error {
	if ns == nil {
		return f()
	}
	return ns.Do(f)
}

func (r *peerRig) serve(ns *lab.Namespace) {
	for _, s := range slices.Concat(peerServices, otherServices) {
		for _, wildcard := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			network := s.network + "6"
			if wildcard.Is4() {
				network = s.network + "4"
			}
			addr := netip.AddrPortFrom(wildcard, s.port).String()

			require.NoError(r, within(ns, func() error {
				if s.network == "tcp" {
					l, err := net.Listen(network, addr)
					if err == nil {
						r.Cleanup(func() { _ = l.Close() })
					}
					return err
				}

				conn, err := net.ListenPacket(network, addr)
				if err == nil {
					r.Cleanup(func() { _ = conn.Close() })
					go r.receive(conn)
				}
				return err
			}))
		}
	}
}

func (r *peerRig) receive(conn net.PacketConn) {
	buf := make([]byte, 8192)
	for {
		n, _, err := conn.ReadFrom(buf)
		if err != nil {
			return
		}

		r.mu.Lock()
		r.arrived[string(buf[:min(n, markSize)])] = true
		r.mu.Unlock()
	}
}

// An attempt is a way to send packets to an address.
type attempt struct {
	from *lab.Namespace // nil for the host
	to   string
	size int                // of a datagram, if it is larger than its mark
	tune func(fd int) error // may be nil
}

// The limits for an attempt. The kernel delivers a packet within microseconds, unless it must first resolve an address.
const (
	droppedAfter = 200 * time.Millisecond
	passedWithin = 30 * time.Second
)

const markSize = 26 // the length of rand.Text

// arrives reports whether a connection is accepted, or a datagram is received, before a timeout.
func (r *peerRig) arrives(a attempt, s service, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	var conn net.Conn
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		if a.tune != nil {
			assert.NoError(r, raw.Control(func(fd uintptr) { assert.NoError(r, a.tune(int(fd))) }))
		}
		return nil
	}}
	err := within(a.from, func() (err error) {
		conn, err = dialer.DialContext(ctx, s.network, netip.AddrPortFrom(netip.MustParseAddr(a.to), s.port).String())
		return err
	})
	if err != nil {
		return false
	}
	defer conn.Close()
	if s.network == "tcp" {
		return true
	}

	mark := rand.Text()
	for ctx.Err() == nil {
		_, _ = conn.Write(append([]byte(mark), make([]byte, a.size)...))
		time.Sleep(10 * time.Millisecond)

		r.mu.Lock()
		found := r.arrived[mark]
		r.mu.Unlock()
		if found {
			return true
		}
	}
	return false
}

func (r *peerRig) requireOpen(services []service, attempts ...attempt) {
	r.Helper()
	for _, a := range attempts {
		for _, s := range services {
			require.True(r, r.arrives(a, s, passedWithin), "%v of %s is closed", s, a.to)
		}
	}
}

// requireGuarded proves that the attempts reach other ports, and that they do not reach the peer ports.
func (r *peerRig) requireGuarded(others []service, attempts ...attempt) {
	r.Helper()
	r.requireOpen(others, attempts...)

	var wg sync.WaitGroup
	for i, a := range attempts {
		for _, s := range peerServices {
			wg.Go(func() { assert.False(r, r.arrives(a, s, droppedAfter), "attempt %d reaches %v of %s", i, s, a.to) })
		}
	}
	wg.Wait()
}

// toHosts returns the ordinary ways from a workload to this host and to a host on the LAN.
func (r *peerRig) toHosts() (list []attempt) {
	for _, to := range []string{"192.0.2.1", "2001:db8::1", "192.0.2.2", "2001:db8::2"} {
		list = append(list, attempt{from: r.web, to: to}, attempt{from: r.member, to: to})
	}
	return append(list,
		attempt{from: r.web, to: "10.32.0.1"},
		attempt{from: r.web, to: "10.32.1.1"},
		attempt{from: r.web, to: "fd00:32::1"},
		attempt{from: r.member, to: "10.33.0.1"},
		attempt{from: r.member, to: "fd00:33::1"},
	)
}

// disguised returns attempts whose ports are not at the usual offsets.
func (r *peerRig) disguised() (list []attempt) {
	const nop = 1
	options := func(fd int) error {
		return unix.SetsockoptString(fd, unix.IPPROTO_IP, unix.IP_OPTIONS, string([]byte{nop, nop, nop, nop}))
	}

	// Each header consists of one experimental option, which receivers skip.
	headers := func(size int, kinds ...int) func(int) error {
		header := append([]byte{0, byte(size/8 - 1), 0x1e, byte(size - 4)}, make([]byte, size-4)...)
		return func(fd int) (err error) {
			for _, kind := range kinds {
				err = errors.Join(err, unix.SetsockoptString(fd, unix.IPPROTO_IPV6, kind, string(header)))
			}
			return err
		}
	}

	return []attempt{
		{from: r.web, to: "10.32.0.1", size: 3000},
		{from: r.web, to: "fd00:32::1", size: 3000},
		{from: r.web, to: "10.32.0.1", tune: options},
		{from: r.web, to: "fd00:32::1", tune: headers(8, unix.IPV6_DSTOPTS)},
		{from: r.web, to: "fd00:32::1", tune: headers(16, unix.IPV6_DSTOPTS)},
		{from: r.web, to: "fd00:32::1", tune: headers(8, unix.IPV6_HOPOPTS, unix.IPV6_DSTOPTS)},
	}
}

// legitimate returns the attempts that must reach the peer ports.
func (r *peerRig) legitimate() []attempt {
	return []attempt{
		{from: r.web, to: "10.32.1.2"}, // routed
		{from: r.web, to: "fd00:32:0:1::2"},
		{from: r.lan, to: "192.0.2.1"},
		{from: r.lan, to: "2001:db8::1"},
		{to: "192.0.2.2"},
		{to: "10.32.0.2"},
	}
}

func flushRuleset(t *testing.T) {
	conn, err := nftables.New()
	require.NoError(t, err)
	conn.FlushRuleset()
	require.NoError(t, conn.Flush())
}

func TestPeerPortsAreGuarded(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}

	// Each layer must be enough by itself.
	t.Run("nftables alone", func(t *testing.T) {
		r := newPeerRig(t, hostnet.Config{Peer: overlay.Local{Open: true}, NoBackstop: true})
		r.requireGuarded(otherServices, slices.Concat(r.toHosts(), r.disguised())...)
		r.requireOpen(peerServices, r.legitimate()...)
	})
	t.Run("tc alone", func(t *testing.T) {
		r := newPeerRig(t, hostnet.Config{Peer: overlay.Local{Open: true}})
		require.Empty(t, r.host.Status().Unbacked)
		r.stop()
		flushRuleset(t)

		r.requireGuarded(otherServices, r.toHosts()...)
		r.requireGuarded(otherServices, r.disguised()[:4]...)
		r.requireGuarded(nil, r.disguised()[4:]...) // the filter cannot see their ports
		r.requireOpen(peerServices, r.legitimate()...)
		r.start()
	})
}

func TestPeerGuardFollowsRestarts(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	r := newPeerRig(t, hostnet.Config{})
	r.requireOpen(peerServices, r.toHosts()...)

	// These connections are older than the guard.
	var clients, servers []net.Conn
	for ns, to := range map[*lab.Namespace]string{nil: "192.0.2.1:7783", r.lan: "192.0.2.2:7783"} {
		var l net.Listener
		require.NoError(t, within(ns, func() (err error) {
			l, err = net.Listen("tcp", to)
			return err
		}))
		defer l.Close()

		client, err := r.web.DialContext(t.Context(), "tcp", to)
		require.NoError(t, err)
		defer client.Close()
		server, err := l.Accept()
		require.NoError(t, err)
		defer server.Close()
		clients, servers = append(clients, client), append(servers, server)
	}

	r.stop()
	r.config.Peer.Open = true
	r.config.Peer.Listen = netip.MustParseAddrPort("0.0.0.0:7783")
	r.start()
	for i, client := range clients {
		_, err := client.Write([]byte("gossip"))
		require.NoError(t, errors.Join(err, servers[i].SetReadDeadline(time.Now().Add(droppedAfter))))
		_, err = servers[i].Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded, client.RemoteAddr())
	}

	r.stop()
	r.config.Peer.Listen = netip.AddrPort{}
	r.start()
	r.requireGuarded(otherServices, r.toHosts()...)

	// A saved ruleset must load again.
	r.stop()
	nfttest.Reload(t, nil)

	r.config.Peer.Open = false
	r.start()
	r.requireOpen(peerServices, r.toHosts()...)
}

func TestPeerGuardSeesIndirectWays(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	docker := addNetwork(t, "docker0", "172.17.0.1/16", "172.17.0.2/16")
	gateway := addNetwork(t, "docker_gwbridge", "172.18.0.1/16", "172.18.0.2/16")
	r := newPeerRig(t, hostnet.Config{Peer: overlay.Local{Open: true}})

	// An attached container of Docker has a second interface.
	for _, from := range []*lab.Namespace{docker, gateway} {
		r.requireGuarded(otherServices, attempt{from: from, to: "192.0.2.1"}, attempt{from: from, to: "192.0.2.2"})
	}

	nfttest.Run(t, nil, `table ip services { chain pre { type nat hook prerouting priority dstnat;
		tcp dport 81 dnat to 192.0.2.1:6783; tcp dport 82 dnat to 192.0.2.2:6783
		tcp dport 83 dnat to 192.0.2.2:6784; tcp dport 84 dnat to 10.32.1.2:6783; }; }`)
	defer nfttest.Run(t, nil, "delete table ip services")
	virtual := attempt{from: r.web, to: "198.51.100.1"}
	r.requireOpen([]service{{"tcp", 83}, {"tcp", 84}}, virtual)
	require.False(t, r.arrives(virtual, service{"tcp", 81}, droppedAfter), "DNAT to this host")
	require.False(t, r.arrives(virtual, service{"tcp", 82}, droppedAfter), "DNAT to another host")

	// The bridge hands the frames for LLDP's group to the host, as if they had arrived on the port.
	ip(t, r.web, "neigh replace 10.32.0.1 lladdr 01:80:c2:00:00:0e dev ethwe")
	r.requireGuarded([]service{{"udp", 6785}}, attempt{from: r.web, to: "10.32.0.1"})
}

// A NAT gateway may give a client any port.
func TestPeerGuardPassesRepliesToThePeerPort(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	r := newPeerRig(t, hostnet.Config{Peer: overlay.Local{Open: true}})
	listen(t, r.web, ":80")

	client := addNetwork(t, "client0", "198.51.100.1/24", "198.51.100.2/24")
	require.NoError(t, client.Do(func() error {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: 6783}, Timeout: passedWithin}
		conn, err := dialer.Dial("tcp", "10.32.0.2:80")
		if err != nil {
			return err
		}
		return conn.Close()
	}))
}

func TestPeerGuardSparesABridgeToTheLAN(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	ip(t, nil, "link add br0 up type bridge", "addr add 192.0.2.1/24 dev br0")
	t.Cleanup(func() { ip(t, nil, "link del br0") })
	listen(t, nil, "192.0.2.1:6783")
	listen(t, nil, "192.0.2.1:80")

	h, _ := start(t, hostnet.Config{Bridge: "br0", Peer: overlay.Local{Open: true}})
	container := attach(t, h, "web", "192.0.2.9/24")
	eventually(t, "the container reaches the host", func() bool { return connects(container, "192.0.2.1:80") })
	require.False(t, connects(container, "192.0.2.1:6783"))
	require.Empty(t, h.Status().Unguarded)

	// The network comes up late.
	peer := newNetNS(t)
	ip(t, nil, "link add lan0 up master br0 type veth peer name eth0 netns "+peer.Path())
	t.Cleanup(func() { require.NoError(t, device.RemovePair("lan0")) })
	ip(t, peer, "link set eth0 up", "addr add 192.0.2.2/24 dev eth0")
	eventually(t, "the peer connects", func() bool { return connects(peer, "192.0.2.1:6783") })
	require.Contains(t, h.Status().Unguarded, "via its port lan0")
}

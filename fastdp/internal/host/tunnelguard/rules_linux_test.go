package tunnelguard_test

import (
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	table                             = "guard"
	guardedPort, plainPort, otherPort = 6784, 7001, 7002
)

// A host has no IPsec policies, so only the guard can stop its packets.
type host struct {
	*lab.Host
	lab  *lab.Lab
	t    *testing.T
	addr netip.Addr
}

// forFamilies runs a test with a guarded host and its peer. Their tunnel on plainPort is exempt.
func forFamilies(t *testing.T, test func(t *testing.T, guarded, peer host, r tunnelguard.Rules)) {
	for _, first := range []string{"192.0.2.1", "2001:db8::1"} {
		t.Run(first, func(t *testing.T) {
			l, addr := labtest.New(t), netip.MustParseAddr(first)
			a, err := l.Host("guarded")
			require.NoError(t, err)
			b, err := l.Host("peer")
			require.NoError(t, err)
			_, err = l.Link(a, b, lab.LinkConfig{A: netip.PrefixFrom(addr, 24), B: netip.PrefixFrom(addr.Next(), 24)})
			require.NoError(t, err)
			r := tunnelguard.Rules{
				Ports: []uint16{guardedPort, plainPort}, Plain: []tunnelguard.Tunnel{{Local: addr, Remote: addr.Next(), Port: plainPort}},
			}
			if err := a.Do(func() (err error) { r.Level, err = tunnelguard.Probe(); return err }); err != nil {
				labtest.Unavailable(t, err)
			}
			guarded := host{a, l, t, addr}
			guarded.write(r)
			test(t, guarded, host{b, l, t, addr.Next()}, r)
		})
	}
}

func (h host) write(r tunnelguard.Rules) (d nft.Difference) {
	require.NoError(h.t, h.Do(func() (err error) {
		d, err = nft.NewTable(nftables.TableFamilyINet, table, 0).Sync(func(b *nft.Batch) { r.Add(b, "weave") })
		return err
	}))
	return d
}

// send sends a datagram, and returns its socket.
func (h host) send(to host, port uint16) (net.Conn, error) {
	conn, err := h.DialContext(h.t.Context(), "udp", netip.AddrPortFrom(to.addr, port).String())
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = conn.Close() })
	_, err = conn.Write([]byte("frame"))
	return conn, err
}

// probe sends a datagram, and then a second datagram that is refused. When probe returns, the first
// datagram and any error about it have therefore arrived.
func (h host) probe(to host, port uint16) net.Conn {
	conn, err := h.send(to, port)
	require.NoError(h.t, err)
	second, err := h.send(to, otherPort)
	require.NoError(h.t, err)
	require.NoError(h.t, second.SetDeadline(time.Now().Add(time.Minute)))
	_, err = second.Read(make([]byte, 1))
	require.ErrorIs(h.t, err, syscall.ECONNREFUSED)
	return conn
}

// poll reads a socket without waiting.
func poll(t *testing.T, conn syscall.Conn) (err error) {
	raw, err := conn.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) { _, err = syscall.Read(int(fd), make([]byte, 1)) }))
	return err
}

func (h host) reaches(to host, port uint16) bool {
	socket, err := to.ListenPacket("udp", netip.AddrPortFrom(to.addr, port).String())
	require.NoError(h.t, err)
	defer socket.Close()
	h.probe(to, port)
	return poll(h.t, socket.(syscall.Conn)) == nil
}

func requireGuarded(t *testing.T, guarded, peer host) {
	_, err := guarded.send(peer, guardedPort)
	require.ErrorIs(t, err, syscall.EPERM)
	require.False(t, peer.reaches(guarded, guardedPort))
	require.True(t, guarded.reaches(peer, plainPort))
	require.True(t, peer.reaches(guarded, plainPort))
	require.ErrorIs(t, poll(t, peer.probe(guarded, plainPort).(syscall.Conn)), syscall.EAGAIN, "no ICMP error quotes the packet")
}

func TestRules(t *testing.T) {
	forFamilies(t, func(t *testing.T, guarded, peer host, r tunnelguard.Rules) {
		requireGuarded(t, guarded, peer)
		require.Zero(t, guarded.write(r), "a later run adopts the rules")
		require.NoError(t, guarded.Do(func() error {
			found, err := tunnelguard.Read(table)
			require.Equal(t, tunnelguard.Rules{Ports: r.Ports, Plain: r.Plain}, found)
			require.EqualValues(t, 1, tunnelguard.Blocked(table))
			return err
		}))
		r.Plain, r.Level = nil, tunnelguard.AnyIPsec
		guarded.write(r)
		_, err := guarded.send(peer, plainPort)
		require.ErrorIs(t, err, syscall.EPERM)
		require.False(t, peer.reaches(guarded, plainPort))
	})
}

// The first test of the output chain reads the place of the port without looking at the protocol.
func TestTCPMayUseTunnelPort(t *testing.T) {
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		for from, to := range map[host]host{guarded: peer, peer: guarded} {
			_, err := from.DialContext(t.Context(), "tcp", netip.AddrPortFrom(to.addr, guardedPort).String())
			require.ErrorIs(t, err, syscall.ECONNREFUSED)
		}
	})
}

func TestSavedRules(t *testing.T) {
	labtest.Heavy(t)
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		require.Contains(t, nfttest.Reload(t, guarded.Namespace), "ipsec out reqid")
		requireGuarded(t, guarded, peer)
	})
}

func TestTranslatedPort(t *testing.T) {
	labtest.Heavy(t)
	forFamilies(t, func(t *testing.T, guarded, peer host, _ tunnelguard.Rules) {
		nfttest.Run(t, guarded.Namespace, `table inet other { chain out { type nat hook output priority -100; udp dport { 6784, 9000 } redirect to :9001; }; }`)
		_, err := guarded.send(peer, guardedPort)
		require.ErrorIs(t, err, syscall.EPERM)
		_, err = guarded.send(peer, 9000)
		require.NoError(t, err)
	})
}

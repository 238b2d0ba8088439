package balancer

import (
	"context"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/lab"
)

func requireLongTimeout(t *testing.T) {
	if !prereq.LinuxAtLeast(6, 3) {
		t.Skip("half-closed connections keep the kernel's timeout before Linux 6.3")
	}
}

// connect returns both ends of a new connection to the virtual address.
func (r *rig) connect() (client, backend *net.TCPConn) {
	l, err := r.backend.Listen("tcp", netip.AddrPortFrom(r.backendAddr, 0).String())
	require.NoError(r, err)
	defer l.Close()

	port := l.Addr().(*net.TCPAddr).AddrPort().Port()
	dialed, err := r.client.DialContext(r.Context(), "tcp", netip.AddrPortFrom(r.virtual, port).String())
	require.NoError(r, err)
	r.Cleanup(func() { _ = dialed.Close() })

	accepted, err := l.Accept()
	require.NoError(r, err)
	r.Cleanup(func() { _ = accepted.Close() })
	return dialed.(*net.TCPConn), accepted.(*net.TCPConn)
}

// awaitLifetime waits until the client's conntrack entry of a connection expires within the given range.
func (r *rig) awaitLifetime(client *net.TCPConn, least, most time.Duration) {
	r.Helper()
	family := netlink.InetFamily(unix.AF_INET)
	if r.virtual.Is6() {
		family = unix.AF_INET6
	}
	port := client.LocalAddr().(*net.TCPAddr).AddrPort().Port()

	require.EventuallyWithT(r, func(t *assert.CollectT) {
		var flows []*netlink.ConntrackFlow
		require.NoError(t, r.client.Do(func() (err error) {
			flows, err = netlink.ConntrackTableList(netlink.ConntrackTable, family)
			return err
		}))

		var lifetime time.Duration
		for _, f := range flows {
			if f.Forward.SrcPort == port {
				lifetime = time.Duration(f.TimeOut) * time.Second
			}
		}
		require.Greater(t, lifetime, least)
		require.LessOrEqual(t, lifetime, most)
	}, patience, 20*time.Millisecond)
}

// finish closes the sending side of a connection, and waits until the other end has noticed.
// It returns the data that the other end had not read yet.
func (r *rig) finish(sender, receiver *net.TCPConn) string {
	require.NoError(r, sender.CloseWrite())
	require.NoError(r, receiver.SetReadDeadline(time.Now().Add(patience)))

	data, err := io.ReadAll(receiver)
	require.NoError(r, err)
	return string(data)
}

func TestHalfClosedConnectionKeepsTranslation(t *testing.T) {
	requireLongTimeout(t)
	forEachVersion(t, func(r *rig, _ string) {
		for _, backendFirst := range []bool{false, true} {
			client, backend := r.connect()
			first, second := client, backend
			if backendFirst {
				first, second = backend, client
			}

			r.finish(first, second)
			r.awaitLifetime(client, 55*time.Minute, time.Hour)

			// Closed connections must not fill the table.
			r.finish(second, first)
			r.awaitLifetime(client, 0, 2*time.Minute)
		}
	})
}

// After a restart, the Balancer finds its table unchanged. It still raises the kernel's default timeout,
// and keeps a timeout that the container has chosen.
func TestHalfClosedTimeoutAfterRestart(t *testing.T) {
	requireLongTimeout(t)
	forEachVersion(t, func(r *rig, _ string) {
		for found, want := range map[int]time.Duration{60: time.Hour, 600: 10 * time.Minute, 86400: 24 * time.Hour} {
			require.NoError(r, r.client.Do(func() error { return conntrack.CloseWaitTimeout.Set(found) }))
			r.b = new(Balancer)
			r.apply(r.backendAddr)

			client, backend := r.connect()
			r.finish(client, backend)
			r.awaitLifetime(client, want-time.Minute, want)
		}
	})
}

// dialFrom connects to a port of the virtual address from a given source port.
func (r *rig) dialFrom(from *lab.Host, source int, port uint16) (conn net.Conn, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: source}}
	err = from.Do(func() (err error) {
		conn, err = dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(r.virtual, port).String())
		return err
	})
	return conn, err
}

// abandon closes a socket without telling its peer, as the kernel does a minute after a program has closed it.
func (r *rig) abandon(conn *net.TCPConn) {
	raw, err := conn.SyscallConn()
	require.NoError(r, err)
	require.NoError(r, raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1)
	}))
	require.NoError(r, err)
	require.NoError(r, conn.Close())
}

// A backend hangs, a client gives up, and the backend is replaced. A new connection with the same ports
// must reach the new backend, while a call that still waits for the old backend gets its response.
func TestAbandonedConnectionDoesNotCatchNewConnection(t *testing.T) {
	requireLongTimeout(t)
	forEachVersion(t, func(r *rig, _ string) {
		const port = 81
		r.own("nat", "postrouting", 100, "masquerade")
		hung, err := r.backend.Listen("tcp", netip.AddrPortFrom(r.backendAddr, port).String())
		require.NoError(r, err)
		defer hung.Close()

		clients := map[int]*lab.Host{20001: r.client, 20002: r.inner} // by source port
		for source, from := range clients {
			dialed, err := r.dialFrom(from, source, port)
			require.NoError(r, err)
			accepted, err := hung.Accept()
			require.NoError(r, err)

			client, backend := dialed.(*net.TCPConn), accepted.(*net.TCPConn)
			r.finish(client, backend)
			r.awaitLifetime(client, 55*time.Minute, time.Hour)
			r.abandon(client)
			r.abandon(backend)
		}
		require.NoError(r, hung.Close())

		waiting, draining := r.connect()
		r.finish(waiting, draining)

		// The new backend is the client's own namespace.
		replacement := r.backendAddr.Next()
		r.serve(r.client, netip.AddrPortFrom(replacement, port).String(), "replacement")
		r.apply(replacement)
		nfttest.Reload(r.T, r.client.Namespace)
		for source, from := range clients {
			assert.Equal(r, "replacement", exchange(r.dialFrom(from, source, port)), source)
		}

		_, err = draining.Write([]byte("late"))
		require.NoError(r, err)
		require.Equal(r, "late", r.finish(draining, waiting))
	})
}

// The rules hide only their own resets, even if the backend is in the client's namespace.
func TestResetFromOwnNamespaceArrives(t *testing.T) {
	forEachVersion(t, func(r *rig, _ string) {
		r.backend = r.client
		r.backendAddr = r.backendAddr.Next()
		r.apply(r.backendAddr)

		client, backend := r.connect()
		require.NoError(r, backend.SetLinger(0))
		require.NoError(r, backend.Close())

		require.NoError(r, client.SetReadDeadline(time.Now().Add(patience)))
		_, err := client.Read(make([]byte, 1))
		require.ErrorIs(r, err, unix.ECONNRESET)
	})
}

package nodetest_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestInternetFollowsKernelLAN turns the addresses behind the host's router into its neighbours, and
// back, while a workload talks to them.
func TestInternetFollowsKernelLAN(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		w.restrict(0, "none", "@internet:7000,11.0.0.2:7001")
		w.callOutside("11.0.0.2:7001").await(true)

		for _, f := range []struct{ neighbour, remote, route string }{
			{"11.0.0.2:7000", "12.0.0.2:7000", "12.0.0.0/25 dev outside"},
			{"[2a00:1::2]:7000", "[2a00:2::2]:7000", "2a00:2::/80 dev outside proto ra"},
		} {
			remote := w.callOutside(f.remote)
			remote.await(true)
			w.callOutside(f.neighbour).await(false)

			mustRun(t, "", "ip route add "+f.route)
			remote.await(false)
			mustRun(t, "", "ip route del "+f.route)
			remote.await(true)

			// The saved rules work without a node, and the next node finds the change.
			require.NoError(t, w.real.Close())
			nfttest.Reload(t, nil)
			remote.await(true)
			mustRun(t, "", "ip route add "+f.route)

			var err error
			w.real, err = node.Join(t.Context(), w.config)
			require.NoError(t, err)
			remote.await(false)
		}
		require.Empty(t, w.real.Status().Host.Faults)
	})
}

// An outsideCall is a UDP connection from the first workload to the machine outside the overlay.
type outsideCall struct {
	twins  *twins
	client net.Conn
	server net.PacketConn
}

func (w *twins) callOutside(addr string) outsideCall {
	server, err := w.kernel.spaces["outside"].ListenPacket("udp", addr)
	require.NoError(w, err)
	w.Cleanup(func() { _ = server.Close() })

	client, err := dialFrom(w.workload(0), "udp", netip.MustParseAddrPort(addr))
	require.NoError(w, err)
	w.Cleanup(func() { _ = client.Close() })

	return outsideCall{w, client, server}
}

// await waits until both the kernel and Node.Decide allow the connection, or until both deny it.
func (c outsideCall) await(allowed bool) {
	c.twins.Helper()
	from := c.client.LocalAddr().(*net.UDPAddr).AddrPort()
	to := c.client.RemoteAddr().(*net.UDPAddr).AddrPort()
	connection := allow.Connection{Source: from.Addr(), Destination: to.Addr(), Protocol: allow.UDP, Port: to.Port()}

	// Decide writes pending changes to the kernel, so it comes second.
	require.Eventually(c.twins, func() bool {
		return c.arrives() == allowed && c.twins.real.Decide(connection).Denied != allowed
	}, 30*time.Second, 10*time.Millisecond, "%v allowed: %t", to, allowed)
}

// arrives reports whether a datagram reaches the server. The server responds, so that conntrack
// considers the connection established.
func (c outsideCall) arrives() bool {
	_, _ = c.client.Write([]byte{0})

	_ = c.server.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
	_, client, err := c.server.ReadFrom(make([]byte, 1))
	if err != nil {
		return false
	}

	_, _ = c.server.WriteTo([]byte{0}, client)
	return true
}

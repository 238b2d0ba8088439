package nodetest_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestFloodedPacketOpensNothing has the bridge flood a denied packet, so that a copy goes to the host. If conntrack
// remembered that copy, the rules would accept a packet in the opposite direction as a reply.
func TestFloodedPacketOpensNothing(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		w.attach(0, node.Request{AllowFrom: mustParse(t, "none"), AllowTo: mustParse(t, "none")})
		closed, _ := w.real.Workload(twinID(0))
		open, _ := w.real.Workload(twinID(1))
		unknown := net.HardwareAddr{0x02, 0x77, 10, 40, 0, 200}
		broadcast := net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
		third, _ := w.real.Workload(twinID(2))
		port, err := net.InterfaceByName(third.Port)
		require.NoError(t, err)
		for family := range closed.Addresses {
			for _, mac := range []net.HardwareAddr{unknown, broadcast, port.HardwareAddr} {
				assert.False(t, getsReply(t, closed, open, family, mac), "outbound to %s, family %d", mac, family)
				assert.False(t, getsReply(t, open, closed, family, mac), "inbound to %s, family %d", mac, family)
			}
			require.True(t, getsReply(t, open, third, family, broadcast))
		}
	})
}

// getsReply sends a datagram in a frame to a MAC address, and reports whether a datagram then passes in the opposite
// direction. family is an index into the workloads' addresses.
func getsReply(t *testing.T, from, to node.Workload, family int, mac net.HardwareAddr) bool {
	source, destination := from.Addresses[family].Addr(), to.Addresses[family].Addr()
	setNeighbour(t, from, destination, mac)
	setNeighbour(t, to, source, from.MAC)
	client, server := listenUDPIn(t, from, source), listenUDPIn(t, to, destination)
	_, _ = client.WriteTo([]byte("request"), server.LocalAddr())
	_, _ = server.WriteTo([]byte("reply"), client.LocalAddr())
	wait := 50 * time.Millisecond
	if from.AllowFrom == nil && to.AllowTo == nil {
		wait = time.Minute // the reply is expected
	}
	require.NoError(t, client.SetReadDeadline(time.Now().Add(wait)))
	_, _, err := client.ReadFrom(make([]byte, 10))
	return err == nil
}

func setNeighbour(t *testing.T, w node.Workload, addr netip.Addr, mac net.HardwareAddr) {
	require.NoError(t, inNamespace(w.NetNS, func() error {
		link, err := netlink.LinkByName(w.Interface)
		if err != nil {
			return err
		}
		return netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Attrs().Index, State: netlink.NUD_PERMANENT, IP: addr.AsSlice(), HardwareAddr: mac})
	}))
}

func listenUDPIn(t *testing.T, w node.Workload, addr netip.Addr) (conn *net.UDPConn) {
	require.NoError(t, inNamespace(w.NetNS, func() (err error) {
		conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 0)))
		return err
	}))
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

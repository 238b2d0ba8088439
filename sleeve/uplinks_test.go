package sleeve_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve"
)

// translating is the socket of a host whose peer is behind NAT. It sees only the peer's public addresses.
type translating struct {
	sleeve.Conn
	public map[netip.Addr]netip.Addr // by private address
}

func (c translating) ReadBatch(queue int, msgs []sleeve.Message) (int, error) {
	n, err := c.Conn.ReadBatch(queue, msgs)
	for i, m := range msgs[:n] {
		msgs[i].Remote = netip.AddrPortFrom(c.public[m.Remote.Addr()], m.Remote.Port())
	}
	return n, err
}

func (c translating) WriteBatch(msgs []sleeve.Message) (int, error) {
	for _, m := range msgs {
		for private, public := range c.public {
			if m.Remote.Addr() == public {
				m.Remote = netip.AddrPortFrom(private, m.Remote.Port())
				_, _ = c.Conn.WriteBatch([]sleeve.Message{m}) // a failure is a lost datagram
				break
			}
		}
	}
	return len(msgs), nil
}

// TestSecondUplinkBehindNAT fails the first uplink of a branch beyond its first hop. The hub can move only if
// the branch answers each probe through the uplink on which it has arrived.
func TestSecondUplinkBehindNAT(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const port = 6783
		fixed, mobile := netip.MustParseAddr("192.168.1.2"), netip.MustParseAddr("192.168.2.2")
		public := map[netip.Addr]netip.Addr{fixed: netip.MustParseAddr("198.51.100.1"), mobile: netip.MustParseAddr("203.0.113.1")}
		hubAddr := netip.MustParseAddrPort("192.0.2.2:6783")

		network := udpsim.New(1, udpsim.Conditions{Delay: time.Millisecond})
		machine := network.HostAt(fixed)
		machine.SetAddrs(fixed, mobile)
		atBranch, err := machine.Listen(netip.AddrPortFrom(netip.IPv4Unspecified(), port))
		require.NoError(t, err)
		atHub, err := network.HostAt(hubAddr.Addr()).Listen(hubAddr)
		require.NoError(t, err)

		run := func(self peer.Name, addr netip.AddrPort, socket sleeve.Conn, uplinks sleeve.Uplinks) overlaytest.End {
			o, err := sleeve.New(sleeve.Config{Self: self, Socket: socket, Uplinks: uplinks})
			require.NoError(t, err)
			go func() { _ = o.Run(t.Context()) }()
			return sleeve2(overlaytest.End{Self: self, Overlay: o, Addr: addr})
		}
		branch := run(nameA, netip.AddrPortFrom(fixed, port), atBranch, machine)
		hub := run(nameB, hubAddr, translating{atHub, public}, nil)

		c := overlaytest.Connect(branch, hub, 1, testKey)
		t.Cleanup(c.Close)
		c.B.Params.RemoteAddr = netip.AddrPortFrom(public[fixed], port)
		for _, side := range []*overlaytest.Side{c.A, c.B} {
			side.Params.FastFailover = true
			require.NoError(t, side.Prepare())
		}
		(&pair{Conn: c}).up(t)

		network.Shape(func(from, to netip.AddrPort, _ int) time.Duration {
			if from.Addr() == fixed || to.Addr() == fixed {
				return -1
			}
			return time.Millisecond
		})
		time.Sleep(10 * time.Second)
		require.Equal(t, public[mobile], c.B.Link.Status().Remote.Addr())

		frame := append([]byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 0x88, 0xb5}, "hello"...)
		c.B.Link.Send([]overlay.Frame{{Data: frame, Src: nameB, Dst: nameA}})
		time.Sleep(time.Second)
		require.Len(t, c.A.Frames, 1)
	})
}

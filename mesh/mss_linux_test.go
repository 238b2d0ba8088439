package mesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
)

// TestPathMTUBlackHole sends large messages in both directions over a path that silently drops
// packets above 1280 or 576 bytes. It is enough for either end to limit the segment size.
func TestPathMTUBlackHole(t *testing.T) {
	for _, mtu := range []int{1280, 576} {
		for _, oldEnd := range []string{"listener", "dialer"} {
			t.Run(fmt.Sprint(mtu, " old ", oldEnd), func(t *testing.T) { testBlackHole(t, mtu, oldEnd) })
		}
	}
}

// labNetwork opens the sockets of a Network in a lab host.
type labNetwork struct {
	Network
	host *lab.Host
}

func (n labNetwork) Listen(ctx context.Context, addr netip.AddrPort) (l net.Listener, err error) {
	err = n.host.Do(func() error { l, err = n.Network.Listen(ctx, addr); return err })
	return l, err
}

func (n labNetwork) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (c net.Conn, err error) {
	err = n.host.Do(func() error { c, err = n.Network.Dial(ctx, from, to); return err })
	return c, err
}

// unclamped behaves like a version that does not limit the segment size.
type unclamped struct{ tcpNetwork }

func (n unclamped) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	l, err := n.tcpNetwork.Listen(ctx, addr)
	return struct{ net.Listener }{l}, err
}

func (unclamped) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", to.String())
}

func testBlackHole(t *testing.T, mtu int, oldEnd string) {
	l := labtest.New(t)
	sw, err := l.Switch("switch")
	require.NoError(t, err)
	var rs []*running
	var senders []gossip.Sender
	heard := make(chan string, 2)
	for i, end := range []string{"listener", "dialer"} {
		h, err := l.Host(end)
		require.NoError(t, err)
		link, err := sw.Join(h, netip.PrefixFrom(host(i+1), 24))
		require.NoError(t, err)
		require.NoError(t, link.SetMTU(mtu))
		require.NoError(t, h.Do(func() error { // the host still believes in 1500 bytes
			dev, err := netlink.LinkByName(link.Device(h))
			if err != nil {
				return err
			}
			// Without this, the veth pair would pass oversized segments as one GSO packet.
			return errors.Join(netlink.LinkSetMTU(dev, 1500), netlink.LinkSetGSOMaxSegs(dev, 1))
		}))
		c := Config{Name: name(i + 1), Listen: netip.AddrPortFrom(host(i+1), 6783), Network: labNetwork{tcpNetwork{}, h}}
		if end == oldEnd {
			c.Network = labNetwork{unclamped{}, h}
		}
		if i > 0 {
			c.Targets = []string{host(1).String()}
		}
		r := start(t, c, func(r *Router) {
			s, err := r.Join("ch", &hearer{heard: heard})
			require.NoError(t, err)
			senders = append(senders, s)
		})
		eventually(t, "listening", func() bool { return r.Addr().IsValid() })
		rs = append(rs, r)
	}
	ctx, large := within(t, 20*time.Second), strings.Repeat("x", 20_000)
	for i, r := range rs {
		require.NoError(t, r.WaitPeers(ctx, 1))
		require.NoError(t, senders[i].Unicast(ctx, name(2-i), []byte(large)))
	}
	for range rs {
		select {
		case got := <-heard:
			require.Equal(t, large, got)
		case <-ctx.Done():
			t.Fatal("the connection has stalled")
		}
	}
}

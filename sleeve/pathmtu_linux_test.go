package sleeve_test

import (
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// TestPathMTUAfterAddressChange queries the path MTU before and after the host got another address, as from DHCP.
func TestPathMTUAfterAddressChange(t *testing.T) {
	l := labtest.New(t)
	a, err := l.Host("a")
	require.NoError(t, err)
	b, err := l.Host("b")
	require.NoError(t, err)
	before, after := netip.MustParsePrefix("10.0.1.1/24"), netip.MustParsePrefix("10.0.1.7/24")
	link, err := l.Link(a, b, lab.LinkConfig{MTU: 1400, A: before, B: netip.MustParsePrefix("10.0.1.2/24")})
	require.NoError(t, err)
	for _, listen := range []string{"0.0.0.0", "::"} {
		require.NoError(t, a.Do(func() error {
			socket, err := sleeve.Listen(netip.AddrPortFrom(netip.MustParseAddr(listen), 0))
			require.NoError(t, err)
			defer func() { _ = socket.Close() }()
			requirePathMTU(t, socket, "10.0.1.2", 1400)
			replaceAddress(t, link.Device(a), before, after)
			requirePathMTU(t, socket, "10.0.1.2", 1400)
			replaceAddress(t, link.Device(a), after, before)
			return nil
		}), listen)
	}
}

// TestAddressChange: links of a host that gets another address send from it at once, long before the mesh notices that its connections have
// ended.
func TestAddressChange(t *testing.T) {
	for name, c := range map[string]struct {
		hosts            func(*testing.T) *hosts
		a, after, router string
	}{"IPv4": {newHosts, "10.0.1.1/24", "10.0.1.7/24", "10.0.1.2"}, "IPv6": {newHosts6, "fd01::1/64", "fd01::7/64", "fd01::2"}} {
		t.Run(name, func(t *testing.T) {
			h, before := c.hosts(t), netip.MustParsePrefix(c.a)
			a := sleeve2(end(t, h.a, overlaytest.End{Self: nameA, Addr: netip.AddrPortFrom(before.Addr(), 6783)}))
			r := sleeve2(end(t, h.r, overlaytest.End{Self: nameB, Addr: netip.AddrPortFrom(netip.MustParseAddr(c.router), 6783)}))
			conn := overlaytest.Connect(a, r, 99, testKey)
			require.NoError(t, conn.Up())
			t.Cleanup(conn.Close)
			require.Equal(t, overlay.Established, (<-conn.A.Events).Kind)
			require.NoError(t, h.a.Do(func() error {
				replaceAddress(t, h.toA.Device(h.a), before, netip.MustParsePrefix(c.after))
				return nil
			}))
			f := frame(t, 100, true)
			require.Eventually(t, func() bool {
				conn.A.Link.Send([]overlay.Frame{f})
				select {
				case <-conn.B.Frames:
					return true
				case <-time.After(10 * time.Millisecond):
					return false
				}
			}, time.Minute, time.Millisecond)
		})
	}
}

// TestPathMTUOfBothFamilies alternates queries for IPv4 and IPv6 on a dual-stack socket.
func TestPathMTUOfBothFamilies(t *testing.T) {
	loopback(t)
	socket, err := sleeve.Listen(netip.MustParseAddrPort("[::]:0"))
	if err != nil {
		labtest.Unavailable(t, fmt.Errorf("IPv6: %w", err))
	}
	defer func() { _ = socket.Close() }()
	for range 2 {
		requirePathMTU(t, socket, "127.0.0.1", 65535) // the largest IPv4 packet
		requirePathMTU(t, socket, "::1", 65536)
	}
}

func requirePathMTU(t *testing.T, s *sleeve.Socket, remote string, want int) {
	t.Helper()
	got, err := s.PathMTU(netip.MustParseAddr(remote))
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func replaceAddress(t *testing.T, device string, old, next netip.Prefix) {
	t.Helper()
	dev, err := netlink.LinkByName(device)
	require.NoError(t, err)
	for _, change := range []struct {
		do   func(netlink.Link, *netlink.Addr) error
		addr netip.Prefix
	}{{netlink.AddrDel, old}, {netlink.AddrAdd, next}} {
		addr, err := netlink.ParseAddr(change.addr.String())
		require.NoError(t, err)
		require.NoError(t, change.do(dev, addr))
	}
}

// noPathMTU is a socket that does not know path MTUs, unless known is set.
type noPathMTU struct {
	sleeve.Conn
	known *atomic.Bool
}

func (c noPathMTU) PathMTU(remote netip.Addr) (int, error) {
	if c.known.Load() {
		return c.Conn.PathMTU(remote)
	}
	return 0, errors.ErrUnsupported
}

// TestUnknownPathMTU: while the system does not know the path MTU, both overlays assume that of Ethernet, or keep a larger one.
func TestUnknownPathMTU(t *testing.T) {
	for name, use := range map[string]func(overlaytest.End) overlaytest.End{
		"sleeve": func(e overlaytest.End) overlaytest.End { return e }, "sleeve2": sleeve2,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var known atomic.Bool
				network := sleevetest.New(3)
				network.SetShape(sleevetest.Shape{MTU: 9000})
				conn, err := network.Listen(addrA)
				require.NoError(t, err)
				a, b := use(newEnd(t, nameA, addrA, noPathMTU{conn, &known})), use(memoryEnd(t, network, nameB, addrB))
				p := &pair{network: network, a: a, b: b, Conn: overlaytest.Connect(a, b, 1, nil)}
				t.Cleanup(p.Close)
				require.NoError(t, p.A.Prepare())
				require.NoError(t, p.B.Prepare())
				p.up(t)
				mtu := p.A.Link.Status().MTU
				require.Less(t, mtu, 1500)
				require.Greater(t, mtu, 1400)
				known.Store(true)
				time.Sleep(time.Minute)
				mtu = p.A.Link.Status().MTU
				require.Greater(t, mtu, 8900)
				known.Store(false)
				for range 60 {
					time.Sleep(time.Second)
					require.Equal(t, mtu, p.A.Link.Status().MTU)
				}
			})
		})
	}
}

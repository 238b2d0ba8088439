package shortcut

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	patience = time.Minute
	poll     = 20 * time.Millisecond
	bridge   = "weave"
	vni      = 0x123123 // the same in both directions
	udpPort  = 6784
	mtu      = 1450
)

var subnet, subnet6 = netip.MustParsePrefix("10.32.0.0/24"), netip.MustParsePrefix("fd32::/64")

// host has a bridge with a VXLAN device and a container. The test plays the part of the datapath.
type host struct {
	*lab.Host
	*Shortcut
	underlay  netip.Addr
	uplink    string
	vxlan     int
	container *lab.Namespace
	addr      netip.Addr
	mac       overlay.MAC
	state     fastdp.BridgeState
	stop      func()
}

// newHosts returns two hosts on which the shortcut carries frames.
func newHosts(t *testing.T, c Config) (a, b *host) {
	t.Parallel()
	return startHosts(t, c)
}

func startHosts(t *testing.T, c Config) (a, b *host) {
	l := labtest.New(t)
	if p, err := program.Load(); errors.Is(err, unix.EPERM) {
		labtest.Unavailable(t, err)
	} else {
		require.NoError(t, err)
		p.Close()
	}
	hosts := []*host{{}, {}}
	for i, h := range hosts {
		var err error
		h.Host, err = l.Host(fmt.Sprint("host", i))
		require.NoError(t, err)
		n := byte(i + 1)
		h.underlay, h.addr, h.mac = netip.AddrFrom4([4]byte{10, 99, 0, n}), netip.AddrFrom4([4]byte{10, 32, 0, n}), overlay.MAC{2, 0, 0, 0, 0, n}
	}
	a, b = hosts[0], hosts[1]
	wire, err := l.Link(a.Host, b.Host, lab.LinkConfig{A: netip.PrefixFrom(a.underlay, 24), B: netip.PrefixFrom(b.underlay, 24)})
	require.NoError(t, err)
	for i, h := range hosts {
		h.uplink = wire.Device(h.Host)
		h.start(t, hosts[1-i], c)
	}
	awaitShortcut(t, a, b)
	return a, b
}

func (h *host) start(t *testing.T, other *host, c Config) {
	h.do(t, func() error {
		if _, err := device.EnsureBridge(device.Bridge{Name: bridge, MTU: mtu}); err != nil {
			return err
		}
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU, attrs.MasterIndex, attrs.Flags = "vxlan", mtu, mustLink(bridge).Attrs().Index, net.FlagUp
		v := &netlink.Vxlan{LinkAttrs: attrs, VxlanId: vni, Port: udpPort, SrcAddr: h.underlay.AsSlice(), Group: other.underlay.AsSlice()}
		err := netlink.LinkAdd(v)
		h.vxlan = v.Index
		return err
	})
	h.container = h.attach(t, "port", h.mac, h.addr)
	var err error
	c.Subnets = func() []netip.Prefix { return []netip.Prefix{subnet, subnet6} }
	h.Shortcut, err = New(c)
	require.NoError(t, err)
	h.state = fastdp.BridgeState{Bridge: bridge, Receivers: []int{h.vxlan}, Remote: map[overlay.MAC]fastdp.RemoteMAC{other.mac: {
		Peer: other.name(), Device: h.vxlan, Local: h.underlay, Remote: netip.AddrPortFrom(other.underlay, udpPort), VNI: vni, Plain: true,
	}}}
	h.Update(h.state)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := h.Do(func() error { return h.Run(ctx) }); err != nil {
			t.Error(err)
		}
	}()
	h.stop = func() { cancel(); <-done }
	t.Cleanup(h.stop)
}

func (h *host) name() peer.Name { return peer.Name(h.mac[5]) }

func (h *host) do(t *testing.T, f func() error) {
	t.Helper()
	require.NoError(t, h.Do(f))
}

// mustLink returns a device that the test knows to exist.
func mustLink(name string) netlink.Link {
	l, _ := netlink.LinkByName(name)
	return l
}

func (h *host) attach(t *testing.T, port string, mac overlay.MAC, addr netip.Addr) *lab.Namespace {
	c, err := h.Container(h.Name() + port)
	require.NoError(t, err)
	h.do(t, func() error {
		_, err := device.Attach(t.Context(), device.Attachment{
			Bridge: bridge, NetNS: c.Path(), HostName: port, MAC: mac[:], Addresses: []netip.Prefix{netip.PrefixFrom(addr, 16)},
		})
		return err
	})
	return c
}

// addRule adds a table with one rule.
func (h *host) addRule(t *testing.T, family nftables.TableFamily, chain nftables.Chain, rule ...expr.Any) (remove func()) {
	c := new(nftables.Conn)
	chain.Name, chain.Table = "test", c.AddTable(&nftables.Table{Family: family, Name: "test"})
	c.AddRule(&nftables.Rule{Table: chain.Table, Chain: c.AddChain(&chain), Exprs: rule})
	h.do(t, c.Flush)
	return func() {
		c.DelTable(chain.Table)
		h.do(t, c.Flush)
	}
}

// echo answers UDP datagrams in a namespace.
func echo(t *testing.T, ns *lab.Namespace, addr netip.Addr) netip.AddrPort {
	conn, err := ns.ListenPacket("udp", netip.AddrPortFrom(addr, 0).String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		for buf := make([]byte, 1<<16); ; {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo(buf[:n], from)
		}
	}()
	return netip.MustParseAddrPort(conn.LocalAddr().String())
}

func dial(t *testing.T, ns *lab.Namespace, to netip.AddrPort) net.Conn {
	conn, err := ns.DialContext(t.Context(), "udp", to.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// answers reports whether a datagram of the given size comes back.
func answers(conn net.Conn, size int, wait time.Duration) bool {
	_ = conn.SetDeadline(time.Now().Add(wait))
	_, _ = conn.Write(make([]byte, size))
	n, err := conn.Read(make([]byte, 1<<16))
	return err == nil && n == size
}

// awaitShortcut waits until a request and its response take the shortcut on both hosts.
func awaitShortcut(t *testing.T, a, b *host) {
	t.Helper()
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	for deadline := time.Now().Add(patience); ; time.Sleep(poll) {
		a.Refresh(t.Context())
		b.Refresh(t.Context())
		oldA, oldB := a.Status(), b.Status()
		if answers(conn, 1, time.Second) && grew(oldA, a.Status()) && grew(oldB, b.Status()) {
			return
		}
		require.True(t, time.Now().Before(deadline), "%+v\n%+v", a.Status(), b.Status())
	}
}

func grew(old, now snapshot.Shortcut) bool {
	return now.Sent.Frames > old.Sent.Frames && now.Received.Frames > old.Received.Frames
}

// requireBridge checks that a datagram and its echo arrive without the shortcut of h.
func requireBridge(t *testing.T, h *host, conn net.Conn, size int) {
	t.Helper()
	old := h.Status()
	require.True(t, answers(conn, size, patience))
	require.Equal(t, old.Sent, h.Status().Sent)
	require.Equal(t, old.Received, h.Status().Received)
}

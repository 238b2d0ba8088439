package shortcut

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// useIPv6 makes the helpers use IPv6 between the containers.
func useIPv6(t *testing.T, hosts ...*host) {
	for _, h := range hosts {
		h.addr = netip.MustParseAddr(fmt.Sprint("fd32::", h.mac[5]))
		require.NoError(t, h.container.Do(func() error {
			_ = os.WriteFile("/proc/sys/net/ipv6/conf/"+device.DefaultInterface+"/disable_ipv6", []byte("0"), 0)
			addr, _ := netlink.ParseAddr(h.addr.String() + "/64")
			addr.Flags = unix.IFA_F_NODAD
			return netlink.AddrAdd(mustLink(device.DefaultInterface), addr)
		}))
	}
}

func TestDecapsulation(t *testing.T) {
	a, b := newHosts(t, Config{Decapsulate: true})
	path, _ := a.Link(b.name())
	require.Equal(t, "ebpf-direct", path)
	for _, version := range []int{4, 6} {
		if version == 6 {
			useIPv6(t, a, b)
		}
		for _, offloads := range []bool{true, false} {
			a.do(t, func() error {
				fd, _ := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
				defer unix.Close(fd)
				return ethtool.SetChecksums(fd, a.uplink, offloads)
			})
			before := b.Decapsulated(a.name()).Bytes
			size := transfer(t, a, b)
			require.Greater(t, b.Decapsulated(a.name()).Bytes-before, uint64(size/2), "IPv%d, offloads: %v", version, offloads)
		}
	}
}

// The packets stay the same, and the receiver expects them from a different tunnel each time.
func TestDecapsulationChecksTheSender(t *testing.T) {
	a, b := newHosts(t, Config{Decapsulate: true})
	b.do(t, func() error {
		addr, _ := netlink.ParseAddr("10.99.0.9/24")
		return netlink.AddrAdd(mustLink(b.uplink), addr)
	})
	conn, other := dial(t, a.container, netip.AddrPortFrom(b.addr, 9)), netip.MustParseAddr("10.99.0.9")
	in, err := b.container.ListenPacket("udp4", ":9")
	require.NoError(t, err)
	defer in.Close()
	for name, change := range map[string]func(*fastdp.RemoteMAC){
		"nothing":        func(*fastdp.RemoteMAC) {},
		"remote address": func(r *fastdp.RemoteMAC) { r.Remote = netip.AddrPortFrom(other.Next(), udpPort) },
		"local address":  func(r *fastdp.RemoteMAC) { r.Local = other },
		"port":           func(r *fastdp.RemoteMAC) { r.Remote = netip.AddrPortFrom(a.underlay, udpPort+1) },
		"VNI":            func(r *fastdp.RemoteMAC) { r.VNI++ },
		"encryption":     func(r *fastdp.RemoteMAC) { r.Plain = false },
		"MAC address":    nil,
	} {
		state, r := b.state, b.state.Remote[a.mac]
		state.Remote = maps.Clone(state.Remote)
		if delete(state.Remote, a.mac); change != nil {
			change(&r)
			state.Remote[a.mac] = r
		}
		state.Remote[[6]byte{2, 9}] = b.state.Remote[a.mac] // keeps the program on the uplink
		b.Update(state)
		b.Refresh(t.Context())
		before := b.Decapsulated(a.name())
		for range 5 {
			require.True(t, arrives(conn, in), name) // if need be through the tunnel device, which checks nothing here
		}
		require.Equal(t, name == "nothing", b.Decapsulated(a.name()) != before, name)
	}
}

func TestIPv6RulesStopOnlyIPv6(t *testing.T) {
	a, b := newHosts(t, Config{})
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		labtest.Unavailable(t, fmt.Errorf("br_netfilter: %w", err))
	}
	v4 := dial(t, a.container, echo(t, b.container, b.addr))
	useIPv6(t, a, b)
	v6 := dial(t, a.container, echo(t, b.container, b.addr))
	awaitShortcut(t, a, b)
	nat := nftables.Chain{Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityNATDest}
	a.addRule(t, nftables.TableFamilyIPv6, nat,
		&expr.Immediate{Register: 1, Data: b.addr.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV6, RegAddrMin: 1})
	require.Eventually(t, func() bool {
		a.Refresh(t.Context())
		old := a.Status()
		return answers(v4, 1, patience) && grew(old, a.Status())
	}, patience, poll)
	requireBridge(t, a, v6, 1)
}

func arrives(out net.Conn, in net.PacketConn) bool {
	_ = in.SetDeadline(time.Now().Add(patience))
	_, _ = out.Write([]byte{1})
	_, _, err := in.ReadFrom(make([]byte, 1))
	return err == nil
}

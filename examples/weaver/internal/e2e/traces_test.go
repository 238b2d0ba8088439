package e2e

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
)

// markingRules mark the packets of a local container (argument 1) at a hook (argument 3), and drop the
// packets of a remote container (argument 2) if they arrive with a mark. They accept tunnel packets only
// if conntrack tracks them, and mark those packets too.
const markingRules = `table ip marking {
	chain marks {
		type filter hook %[3]s priority -150
		ip saddr %[1]s meta mark set 0x100
		ip saddr %[2]s meta mark != 0 drop
	}
	chain input {
		type filter hook input priority 0
		udp dport 6784 ct state new meta mark set 0x200 accept
		udp dport 6784 drop
	}
}`

// requireNoTraces checks that the tunnel between two hosts neither shares packet marks with the first
// host nor fills its conntrack table.
func requireNoTraces(t *testing.T, a, b *member) {
	t.Helper()
	rule := netlink.NewRule()
	rule.Mark, rule.Table = 0x100, 100
	require.NoError(t, a.Do(lists.BridgeNetfilter))
	require.NoError(t, a.Do(func() error { return netlink.RuleAdd(rule) }))
	everywhere := &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}
	for hook, route := range map[string]*netlink.Route{
		"prerouting":  {Table: rule.Table, Dst: everywhere, Type: unix.RTN_BLACKHOLE},        // a VPN that is down
		"postrouting": {Table: rule.Table, Dst: everywhere, LinkIndex: deadEnd(t, a, "vpn")}, // a VPN that is up
	} {
		require.NoError(t, a.Do(func() error { return netlink.RouteReplace(route) }))
		nfttest.Run(t, a.Namespace, "table ip marking\ndelete table ip marking\n"+fmt.Sprintf(markingRules, a.addr.Addr(), b.addr.Addr(), hook))
		waitFor(t, func() bool { s := a.report().Shortcut; return s == nil || !s.Active })
		requireDownload(t, a, b)
	}

	l, err := b.container.Listen("tcp4", netip.AddrPortFrom(b.addr.Addr(), 0).String())
	require.NoError(t, err)
	defer l.Close()
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_ = conn.Close()
		}
	}()
	// The flows must be spread over ECMP routes. After a stall, the link may be down or use sleeve for
	// some seconds, and connections then bypass the tunnel.
	ports := map[uint16]bool{}
	waitFor(t, func() bool {
		for range 100 {
			conn, err := a.container.DialContext(t.Context(), "tcp4", l.Addr().String())
			require.NoError(t, err)
			require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
			_, err = io.ReadAll(conn)
			require.NoError(t, err)
			require.NoError(t, conn.Close())
		}
		local, remote := net.IP(b.linkTo(a).Remote.Addr().AsSlice()), net.IP(a.linkTo(b).Remote.Addr().AsSlice())
		require.NoError(t, a.Do(func() error {
			flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
			for _, f := range flows {
				if f.Forward.DstPort == 6784 && f.Forward.SrcIP.Equal(local) && f.Forward.DstIP.Equal(remote) {
					ports[f.Forward.SrcPort] = true
				}
			}
			return err
		}))
		return len(ports) > 16
	})
	for port := range ports {
		require.True(t, port >= 60928 && port <= 60991, "source port %d", port)
	}
	require.Regexp(t, `weaver_conntrack_entries \d{3,}\n(?s:.*)weaver_conntrack_entries_limit [1-9]`, get(t, a.socket(), "/metrics"))
	nfttest.Run(t, a.Namespace, "delete table ip marking")
}

// deadEnd creates a device that leads nowhere, and returns its index.
func deadEnd(t *testing.T, m *member, name string) int {
	veth := &netlink.Veth{LinkAttrs: netlink.NewLinkAttrs(), PeerName: name + "-end"}
	veth.Name, veth.Flags = name, net.FlagUp
	require.NoError(t, m.Do(func() error { return netlink.LinkAdd(veth) }))
	return veth.Index
}

package device_test

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func ipNet(text string) *net.IPNet {
	_, n, _ := net.ParseCIDR(text)
	return n
}

// newGateway returns a host whose eth0 stands for the overlay, and whose eth1 and eth2 lead to a machine.
func newGateway(t *testing.T) (gateway *lab.Host, lans []*lab.Link) {
	l := labtest.New(t)
	gateway, machine := must(l.Host("gateway")), must(l.Host("machine"))
	for _, addrs := range [][2]string{{"10.32.0.1/12", "10.32.0.9/12"}, {"192.168.7.1/24", "192.168.7.5/24"}, {"fd07::1/64", "fd07::5/64"}} {
		lans = append(lans, must(l.Link(gateway, machine, lab.LinkConfig{A: netip.MustParsePrefix(addrs[0]), B: netip.MustParsePrefix(addrs[1])})))
	}
	within(t, gateway, func() { require.NoError(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)) })
	return gateway, lans[1:]
}

func TestRoutesTo(t *testing.T) {
	gateway, _ := newGateway(t)
	within(t, gateway, func() {
		router := net.ParseIP("192.168.7.5")
		for _, r := range []netlink.Route{
			{Dst: ipNet("0.0.0.0/0"), Gw: router},
			{Dst: ipNet("172.20.0.0/16"), Gw: router, Table: 100}, // no rule selects this table
			{Dst: ipNet("172.21.0.0/16"), Gw: router, Table: 101},
			{Dst: ipNet("172.22.0.0/16"), Type: unix.RTN_BLACKHOLE},
			{Dst: ipNet("172.23.0.0/16"), Type: unix.RTN_UNREACHABLE},
			{Dst: ipNet("172.23.0.0/16"), Gw: router, Table: 102},
			{Dst: ipNet("172.24.0.0/16"), Gw: net.ParseIP("10.32.0.9")},
		} {
			require.NoError(t, netlink.RouteAdd(&r))
		}
		forMembers, forMark, prohibit := netlink.NewRule(), netlink.NewRule(), netlink.NewRule()
		forMembers.Src, forMembers.Table = ipNet("10.32.0.0/12"), 101
		forMark.Mark, forMark.Table = 7, 102
		prohibit.Dst, prohibit.Type = ipNet("172.25.0.0/17"), unix.FR_ACT_PROHIBIT
		for _, rule := range []*netlink.Rule{forMembers, forMark, prohibit} {
			require.NoError(t, netlink.RuleAdd(rule))
		}
		host := must(device.ReadHostRouting("eth0"))
		for text, want := range map[string][]string{
			"192.168.7.0/24": {"192.168.7.0/24"},
			"192.168.7.5/32": {"192.168.7.0/24"},
			"192.168.7.1/32": {"192.168.7.1/32"},
			"192.168.0.0/16": {"0.0.0.0/0", "192.168.7.0/24"},
			"172.20.0.0/16":  {"0.0.0.0/0"},
			"172.21.0.0/16":  {"172.21.0.0/16"},
			"172.22.0.0/16":  nil,
			"172.23.0.0/16":  {"172.23.0.0/16"},
			"172.24.0.0/16":  nil,
			"172.25.0.0/16":  {"0.0.0.0/0"},
			"172.25.0.0/17":  nil,
			"0.0.0.0/0":      {"0.0.0.0/0"},
			"fd07::/48":      {"fd07::/64"},
			"::/0":           nil,
		} {
			subnet, from := netip.MustParsePrefix(text), device.Ingress{Device: "eth0", Source: netip.MustParseAddr("10.32.0.2")}
			if subnet.Addr().Is6() {
				from.Source = netip.MustParseAddr("fd32::2")
			}
			var got []string
			for _, r := range must(host.RoutesTo(from, subnet)) {
				got = append(got, r.Prefix.String())
				for _, hop := range r.NextHops {
					require.Equal(t, !r.OnLink, hop.Router, text)
				}
			}
			require.Equal(t, want, got, text)
		}
	})
}

// TestProbeNeighbours checks that a probe tests a neighbour again while the kernel still considers it reachable.
func TestProbeNeighbours(t *testing.T) {
	for i, addr := range []netip.Addr{netip.MustParseAddr("192.168.7.5"), netip.MustParseAddr("fd07::5")} {
		gateway, lans := newGateway(t)
		var hop device.NextHop
		await := func(resolved bool) {
			require.Eventually(t, func() (found bool) {
				within(t, gateway, func() {
					found = slices.ContainsFunc(must(device.Neighbours(hop)), func(n device.Neighbour) bool {
						return n.Addr == addr && n.Resolved == resolved && (n.MAC != "") == resolved && n.Age < 10*time.Second
					})
					if !found {
						require.NoError(t, device.ProbeNeighbours(hop, []netip.Addr{addr}))
					}
				})
				return found
			}, 10*time.Second, 20*time.Millisecond, "%s resolved: %v", addr, resolved)
		}
		within(t, gateway, func() {
			hop = must(must(device.ReadHostRouting()).Lookup(device.Ingress{}, addr)).NextHops[0]
			require.Equal(t, byte(1), hop.Own.As16()[15])
			require.NoError(t, os.WriteFile("/proc/sys/net/"+[]string{"ipv4/neigh/eth1", "ipv6/neigh/eth2"}[i]+"/retrans_time_ms", []byte("10"), 0))
		})
		await(true)
		require.NoError(t, lans[i].Cut())
		await(false)
		require.NoError(t, lans[i].Heal())
		await(true)

		within(t, gateway, func() {
			static := netlink.Neigh{LinkIndex: hop.Link, IP: addr.AsSlice(), HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1}, State: netlink.NUD_PERMANENT}
			require.NoError(t, netlink.NeighSet(&static))
			require.NoError(t, device.ProbeNeighbours(hop, []netip.Addr{addr}))
			require.Empty(t, must(device.Neighbours(hop)), "a static entry stays static")
		})
	}
}

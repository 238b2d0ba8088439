package device

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nlmsg"
	"github.com/overweave/overweave/internal/host/nlwatch"
)

// ReadHostRouting returns the host's routes, except for the routes via the named devices.
func ReadHostRouting(except ...string) (HostRouting, error) {
	h := HostRouting{Forwarding: Sysctl("ipv4/ip_forward") == "1", Forwarding6: Sysctl("ipv6/conf/all/forwarding") == "1"}
	skipped := map[int]bool{}
	for _, name := range except {
		if link, err := linkByName(name); err == nil {
			skipped[link.Attrs().Index] = true
		}
	}
	routes, err := complete(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{}, netlink.RT_FILTER_TABLE)
	})
	const down = unix.RTNH_F_LINKDOWN | unix.RTNH_F_DEAD
	for _, r := range routes {
		dst := destination(r)
		if r.Dst == nil && r.Family == netlink.FAMILY_V6 {
			dst = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		isIP := r.Family == netlink.FAMILY_V4 || r.Family == netlink.FAMILY_V6
		if !isIP || r.Table == unix.RT_TABLE_LOCAL || r.Type == unix.RTN_THROW || skipped[r.LinkIndex] || dst.Addr().IsLinkLocalUnicast() {
			continue
		}
		up := r.Flags&down == 0 || slices.ContainsFunc(r.MultiPath, func(hop *netlink.NexthopInfo) bool { return hop.Flags&down == 0 })
		h.Routes = append(h.Routes, HostRoute{
			Prefix: dst, OnLink: r.Gw == nil && r.Via == nil && r.MultiPath == nil && !toEverywhere(dst), Usable: r.Type == unix.RTN_UNICAST && up,
		})
	}
	return h, failed(err, "listing routes")
}

// WatchHostRouting is like [Watch] for the result of [ReadHostRouting].
func WatchHostRouting(ctx context.Context, f func()) error {
	groups := []uint32{
		unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,
	}
	return failed(nlwatch.Notify(ctx, nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: groups}, affectsRouting, f), "watching routes")
}

// affectsRouting filters out the notifications that every new container causes.
func affectsRouting(m nlwatch.Message) bool {
	const netconfSize, attrIndex = 4, 1 // struct netconfmsg with its padding, and NETCONFA_IFINDEX
	switch m.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		name := nlmsg.After(unix.SizeofIfInfomsg, m.Data).Get(unix.IFLA_IFNAME).Text()
		return !strings.HasPrefix(name, HostName("")) && !isBridgeFeatures(m)
	case unix.RTM_NEWNETCONF, unix.RTM_DELNETCONF:
		return nlmsg.After(netconfSize, m.Data).Get(attrIndex).Int() < 0 // the settings for all devices
	}
	return true
}

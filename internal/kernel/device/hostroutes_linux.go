package device

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// ReadHostRouting returns the host's routing. It treats the routes via the named devices as if they led nowhere.
func ReadHostRouting(except ...string) (HostRouting, error) {
	k := &routeLookup{skipped: map[int]bool{}, own: map[int][]netip.Addr{}}
	h := HostRouting{
		Forwarding: Sysctl("ipv4/ip_forward") == "1", Forwarding6: Sysctl("ipv6/conf/all/forwarding") == "1", Lookup: k.lookup,
	}
	for _, name := range except {
		if link, err := Lookup(name); err == nil {
			k.skipped[link.Index] = true
		}
	}
	routes, err := complete(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{}, netlink.RT_FILTER_TABLE)
	})
	for _, r := range routes {
		route := hostRoute(r)
		if r.Family != netlink.FAMILY_V4 && r.Family != netlink.FAMILY_V6 || route.Prefix.Addr().IsLinkLocalUnicast() {
			continue
		}
		h.Boundaries = append(h.Boundaries, route.Prefix)
		if route.Local {
			k.own[r.LinkIndex] = append(k.own[r.LinkIndex], route.Prefix.Addr())
		}
		if r.Table != unix.RT_TABLE_LOCAL && r.Type != unix.RTN_THROW && !k.skipped[r.LinkIndex] {
			h.Routes = append(h.Routes, route)
		}
	}
	rules, _ := netlink.RuleList(netlink.FAMILY_ALL) // the kernel may lack policy routing
	for _, r := range rules {
		if r.Dst != nil {
			h.Boundaries = append(h.Boundaries, prefixOf(r.Dst))
		}
		if r.Mark != 0 && !r.Invert && !slices.Contains(k.marks, r.Mark) && len(k.marks) < maxMarks {
			k.marks = append(k.marks, r.Mark)
		}
	}
	return h, failed(err, "listing routes")
}

const (
	// linkDown are the flags of a next hop whose interface has no carrier.
	linkDown = unix.RTNH_F_LINKDOWN | unix.RTNH_F_DEAD
	// maxMarks limits the lookups for an address that has no route.
	maxMarks = 8
)

func hostRoute(r netlink.Route) HostRoute {
	dst := destination(r)
	if r.Family == netlink.FAMILY_V6 && (r.Dst == nil || dst.Bits() == 0) {
		dst = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	up := r.Flags&linkDown == 0 || slices.ContainsFunc(r.MultiPath, func(hop *netlink.NexthopInfo) bool { return hop.Flags&linkDown == 0 })
	return HostRoute{
		Prefix: dst, OnLink: r.Gw == nil && r.Via == nil && r.MultiPath == nil && !toEverywhere(dst),
		Usable: r.Type == unix.RTN_UNICAST && up || r.Type == unix.RTN_LOCAL, Local: r.Type == unix.RTN_LOCAL,
	}
}

// routeLookup implements [HostRouting.Lookup].
type routeLookup struct {
	skipped map[int]bool         // by interface index
	own     map[int][]netip.Addr // the host's addresses, by interface index
	marks   []uint32             // the packet marks that policy routing rules select
}

func (k *routeLookup) lookup(from Ingress, to netip.Addr) (HostRoute, error) {
	options := netlink.RouteGetOptions{FIBMatch: true, Iif: from.Device, SrcAddr: from.Source.AsSlice()}
	// The firewall may mark the packet, which a lookup cannot foresee. A route for any mark is better than no route.
	for _, options.Mark = range slices.Concat([]uint32{0}, k.marks) {
		routes, err := netlink.RouteGetWithOptions(to.AsSlice(), &options)
		switch {
		case from.Device != "" && (errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EXDEV) || isMissingLink(err)):
			// EINVAL is either a blackhole route, or the reverse path filter has rejected the source address.
			if route, err := k.lookup(Ingress{}, to); err != nil || route.Usable {
				return route, err
			}
		case errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.EACCES), errors.Is(err, unix.EINVAL):
		case err != nil:
			return HostRoute{}, failed(err, "looking up the route to %s", to)
		case len(routes) > 0 && !k.skipped[routes[0].LinkIndex]:
			route := hostRoute(routes[0])
			route.NextHops = k.nextHops(routes[0], route)
			return route, nil
		}
	}
	return HostRoute{}, nil
}

func isMissingLink(err error) bool {
	_, missing := errors.AsType[netlink.LinkNotFoundError](err)
	return missing || errors.Is(err, unix.ENODEV)
}

func (k *routeLookup) nextHops(r netlink.Route, route HostRoute) (list []NextHop) {
	if route.OnLink && !route.Local {
		hop := NextHop{Link: r.LinkIndex, Prefix: route.Prefix}
		if i := slices.IndexFunc(k.own[hop.Link], hop.Prefix.Contains); i >= 0 {
			hop.Own = k.own[hop.Link][i]
		}
		return []NextHop{hop}
	}
	for _, hop := range append(r.MultiPath, &netlink.NexthopInfo{LinkIndex: r.LinkIndex, Gw: r.Gw}) {
		if router := addrOf(hop.Gw); router.IsValid() && hop.Flags&linkDown == 0 {
			list = append(list, NextHop{Link: hop.LinkIndex, Prefix: netip.PrefixFrom(router, router.BitLen()), Router: true})
		}
	}
	return list
}

func addrOf(ip net.IP) netip.Addr {
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap()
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

// IsLocal reports whether the host itself receives the packets for an address. It returns false if it cannot tell.
func IsLocal(addr netip.Addr) bool {
	if !addr.IsValid() || addr.IsUnspecified() { // the kernel would choose a loopback address
		return false
	}
	routes, err := netlink.RouteGet(addr.AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
}

package nsrules

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	mdnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

const (
	// routeTable holds our routes. They stay out of the main table, where they would clash with the container's
	// own routes and make Docker refuse further networks. The number is the port of the mesh.
	routeTable = 6783
	// routeProtocol marks our routes and rules. It is not assigned in linux/rtnetlink.h.
	routeProtocol = 119
)

// The priorities of our policy routing rules. They come just before the main table's rule, which has 32766.
const (
	ruleOwnRoutes = 32700 + iota // the main table without its default routes
	ruleSource                   // replies leave through the interface that has their source address
	ruleLAN                      // the subnets of the host use the default route, unless a route is more specific
	ruleGateways                 // routeTable
	ruleRefuse                   // the kernel deletes routes with their interface, and packets must not leak then
	ruleRefuseAll                // separate, since the kernel matches a rule without a prefix to any rule of its priority
)

// rule is a policy routing rule. Both prefixes are valid. Table 0 refuses the packet.
type rule struct {
	priority, table int
	from, to        netip.Prefix
}

// kernelRouting is what the last update has found in a namespace, or has left there.
type kernelRouting struct {
	main  []netlink.Route // the client's own routes
	rules []rule          // our rules
}

// update brings the routes of a namespace up to date. Unless verify is set, it relies on the previous update.
// If it reads the rules, it reports whether the namespace was using an exit gateway.
func (s *routeState) update(ns *namespace.Handle, want routing, verify bool) (hadExit bool, err error) {
	if s.want = want; s.upToDate() && (!verify || len(want.routes) == 0) {
		return false, nil
	}
	old := s.applied
	s.applied = nil
	s.deleted.Store(nil)
	err = ns.Do(func() error {
		h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return err
		}
		defer h.Close()
		if old != nil && !verify && old.sameInterfaces(s.want) && s.change(h, *old) == nil {
			return nil
		}
		hadExit, err = s.sync(h)
		return err
	})
	if err == nil {
		s.applied = new(s.want)
	}
	return hadExit, err
}

// change writes only the differences from the previous update, and reads nothing from the kernel. A
// failover or a new route has to update every container of the host, so its requests must not depend
// on the number of other routes. After an error, the caller must call sync.
func (s *routeState) change(h *netlink.Handle, old routing) error {
	written, deleted := s.want.changesSince(old)
	s.deleted.Store(&deleted)

	for _, route := range written {
		if err := h.RouteReplace(s.kernelRoute(route)); err != nil {
			return err
		}
	}
	for _, route := range deleted {
		if err := h.RouteDel(s.kernelRoute(route)); err != nil {
			return err
		}
	}

	s.shadows = nil
	s.findShadows(s.kernel.main)
	return s.writeRules(h, s.kernel.rules)
}

// kernelRoute converts a route. It refuses packets while the interface is missing or down.
func (s *routeState) kernelRoute(r Route) *netlink.Route {
	route := &netlink.Route{Table: routeTable, Protocol: routeProtocol, Dst: ipNet(r.Prefix), Type: unix.RTN_UNREACHABLE}
	if link := s.links[r.Source]; link != 0 && r.Via.IsValid() {
		// The container's subnet may be smaller than the gateway's subnet.
		route.Type, route.LinkIndex, route.Gw, route.Flags = unix.RTN_UNICAST, link, r.Via.AsSlice(), unix.RTNH_F_ONLINK
	}
	return route
}

// sync compares the kernel's routes and rules with the wanted state, and corrects them. It reports whether the
// namespace was using an exit gateway.
func (s *routeState) sync(h *netlink.Handle) (hadExit bool, err error) {
	rules, err := readRules(h)
	if s.shadows = nil; len(rules)+len(s.want.routes) == 0 {
		return false, nil // ignores err, since the kernel may lack policy routing
	}
	routes, errRoutes := h.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{}, netlink.RT_FILTER_TABLE)
	if err := errors.Join(err, errRoutes, s.readLinks(h)); err != nil {
		return false, fmt.Errorf("read the routes: %w", err)
	}
	hadExit = slices.ContainsFunc(rules, func(r rule) bool { return r.priority == ruleRefuseAll })
	main := slices.DeleteFunc(slices.Clone(routes), func(r netlink.Route) bool { return r.Table != unix.RT_TABLE_MAIN })
	ours := slices.DeleteFunc(routes, func(r netlink.Route) bool { return r.Table != routeTable })
	s.kernel.main = main
	s.findShadows(main)
	return hadExit, errors.Join(s.syncRoutes(h, ours), s.writeRules(h, rules))
}

// writeRules turns the rules that the kernel has into the wanted rules.
func (s *routeState) writeRules(h *netlink.Handle, have []rule) error {
	s.kernel.rules = s.rules(s.kernel.main)

	// A kernel may have policy routing for only one IP version, so a failure must not affect the other version.
	have4, have6 := byVersion(have)
	want4, want6 := byVersion(s.kernel.rules)
	return errors.Join(syncRules(h, have4, want4), syncRules(h, have6, want6))
}

func byVersion(rules []rule) (v4, v6 []rule) {
	for _, r := range rules {
		if r.to.Addr().Is4() {
			v4 = append(v4, r)
		} else {
			v6 = append(v6, r)
		}
	}
	return v4, v6
}

func (s *routeState) readLinks(h *netlink.Handle) error {
	links, err := h.LinkList()
	addrs, errAddrs := h.AddrList(nil, netlink.FAMILY_ALL)
	s.links, s.subnets = map[netip.Addr]int{}, nil
	for _, a := range addrs {
		up := func(l netlink.Link) bool { return l.Attrs().Index == a.LinkIndex && l.Attrs().Flags&net.FlagUp != 0 }
		if p := prefixOf(a.IPNet, 0); p.Addr().IsGlobalUnicast() && slices.ContainsFunc(links, up) {
			s.links[p.Addr()] = a.LinkIndex
			s.subnets = append(s.subnets, p.Masked())
		}
	}
	return errors.Join(err, errAddrs)
}

func (s *routeState) findShadows(main []netlink.Route) {
	for _, own := range main {
		dst := prefixOf(own.Dst, own.Family)
		for _, route := range s.want.routes {
			// An exit gateway is not meant to replace the subnets of the container's interfaces.
			if dst.Bits() > 0 && dst.Overlaps(route.Prefix) && (route.Prefix.Bits() > 0 || own.Gw != nil) {
				text := fmt.Sprintf("its own route to %s takes precedence over the route to %s", dst, route.Prefix)
				s.shadows = append(s.shadows, Conflict{Route: route, Text: text})
			}
		}
	}
	for _, lan := range s.want.lan {
		routes, parts := s.want.outranked(lan)
		if _, has := s.uplink(main, lan.Addr()); !has || len(parts) == 0 {
			continue
		}
		for _, route := range routes {
			// A container on one of the host's bridges has its own route to that subnet, which is reported already.
			if !slices.ContainsFunc(main, func(r netlink.Route) bool { return prefixOf(r.Dst, r.Family) == lan }) {
				text := fmt.Sprintf("its host's subnet %s takes precedence over the route to %s", lan, route.Prefix)
				s.shadows = append(s.shadows, Conflict{Route: route, LAN: lan, Text: text})
			}
		}
	}
}

// uplink returns the interface of the client's own default route for the IP version of addr. A client with an exit
// gateway has no uplink.
func (s *routeState) uplink(main []netlink.Route, addr netip.Addr) (link int, found bool) {
	all := netip.PrefixFrom(addr, 0).Masked()
	i := slices.IndexFunc(main, func(r netlink.Route) bool { return prefixOf(r.Dst, r.Family) == all })
	if i < 0 || s.want.usesExit() {
		return 0, false
	}
	return main[i].LinkIndex, true
}

func (s *routeState) syncRoutes(h *netlink.Handle, have []netlink.Route) (err error) {
	surplus := map[netip.Prefix]netlink.Route{}
	for _, r := range have {
		surplus[prefixOf(r.Dst, r.Family)] = r
	}
	for _, route := range s.want.routes {
		is, want := surplus[route.Prefix], s.kernelRoute(route)
		delete(surplus, route.Prefix)
		if is.Type == want.Type && is.Gw.Equal(want.Gw) && (want.Gw == nil || is.LinkIndex == want.LinkIndex) {
			continue
		}
		// A namespace without IPv6 may reject an unreachable route. The rules refuse the packets in any case.
		if failed := h.RouteReplace(want); failed != nil && want.Gw != nil {
			err = errors.Join(err, fmt.Errorf("add the route to %s via %s: %w", route.Prefix, route.Via, failed))
		}
	}
	for dst, r := range surplus {
		if failed := h.RouteDel(&netlink.Route{Table: routeTable, Dst: ipNet(dst), Type: r.Type, Scope: r.Scope}); failed != nil {
			err = errors.Join(err, fmt.Errorf("delete the route to %s: %w", dst, failed))
		}
	}
	return err
}

// rules returns the wanted rules in the order of their priorities.
func (s *routeState) rules(main []netlink.Route) (list []rule) {
	list = make([]rule, 0, len(s.want.routes))
	add := func(priority, table int, from, to netip.Prefix) {
		// Each route has its own prefix, so its ruleRefuse cannot be in the list yet.
		if r := (rule{priority, table, from, to}); priority == ruleRefuse || !slices.Contains(list, r) {
			list = append(list, r)
		}
	}
	overlay := map[int]bool{}
	for _, route := range s.want.routes {
		overlay[s.links[route.Source]] = true
	}
	for _, route := range s.want.routes {
		all := netip.PrefixFrom(route.Prefix.Addr(), 0).Masked()
		add(ruleOwnRoutes, unix.RT_TABLE_MAIN, all, all)
		add(ruleGateways, routeTable, all, all)
		if route.Prefix == all {
			add(ruleRefuseAll, 0, all, all)
		} else {
			add(ruleRefuse, 0, all, route.Prefix)
		}
		uplink, has := s.uplink(main, all.Addr())
		if !has {
			continue
		}
		// The remaining rules preserve what works through the container's default route, such as published ports.
		for addr, link := range s.links {
			if link == uplink && !overlay[link] && all.Contains(addr) {
				add(ruleSource, unix.RT_TABLE_MAIN, netip.PrefixFrom(addr, addr.BitLen()), all)
			}
		}
	}
	for _, lan := range s.want.lan {
		uplink, has := s.uplink(main, lan.Addr())
		if !has {
			continue
		}
		all := netip.PrefixFrom(lan.Addr(), 0).Masked()
		routes, parts := s.want.outranked(lan)
		for _, part := range parts {
			add(ruleLAN, unix.RT_TABLE_MAIN, all, part)
		}
		for _, route := range routes {
			if route.Source.IsValid() && s.links[route.Source] != uplink {
				add(ruleSource, routeTable, netip.PrefixFrom(route.Source, route.Source.BitLen()), all)
			}
		}
	}
	slices.SortStableFunc(list, func(a, b rule) int { return a.priority - b.priority })
	return list
}

func readRules(h *netlink.Handle) (list []rule, err error) {
	rules, err := h.RuleList(netlink.FAMILY_ALL)
	for _, r := range rules {
		if r.Protocol == routeProtocol {
			list = append(list, rule{r.Priority, r.Table, prefixOf(r.Src, r.Family), prefixOf(r.Dst, r.Family)})
		}
	}
	return list, err
}

// syncRules adds rules in the order of their priorities and deletes them in reverse, so that a rule is never in
// effect without its exceptions.
func syncRules(h *netlink.Handle, have, want []rule) error {
	wanted := make(map[rule]bool, len(have)) // has a key for each rule in the kernel
	for _, r := range have {
		wanted[r] = false
	}

	for _, r := range want {
		if _, exists := wanted[r]; exists {
			wanted[r] = true
			continue
		}
		err := h.RuleAdd(r.kernelRule())
		if err != nil && (r.to.Addr().Is4() || device.IPv6Enabled()) {
			return fmt.Errorf("add a policy routing rule: %w", err)
		}
	}
	for _, r := range slices.Backward(have) {
		if wanted[r] {
			continue
		}
		if err := h.RuleDel(r.kernelRule()); err != nil {
			return fmt.Errorf("delete a policy routing rule: %w", err)
		}
	}
	return nil
}

func (r rule) kernelRule() *netlink.Rule {
	k := netlink.NewRule()
	k.Priority, k.Table, k.Protocol, k.Family = r.priority, r.table, routeProtocol, netlink.FAMILY_V4
	if r.to.Addr().Is6() {
		k.Family = netlink.FAMILY_V6
	}
	if r.from.Bits() > 0 {
		k.Src = ipNet(r.from)
	}
	if r.to.Bits() > 0 {
		k.Dst = ipNet(r.to)
	}
	if r.priority == ruleOwnRoutes {
		k.SuppressPrefixlen = 0
	}
	if r.table == 0 {
		k.Type = unix.FR_ACT_UNREACHABLE
	}
	return k
}

// Offsets in struct rtmsg. The first also applies to struct fib_rule_hdr, which has the same size.
const (
	dstLenAt   = 1
	protocolAt = 5
)

// deletedPrefix returns the destination in a notification about the deletion of one of our routes,
// or of the ruleRefuse that belongs to such a route.
func deletedPrefix(kind uint16, data []byte) (dst netip.Prefix, ok bool) {
	if len(data) < unix.SizeofRtMsg || (kind != unix.RTM_DELROUTE && kind != unix.RTM_DELRULE) {
		return netip.Prefix{}, false
	}
	attrs, err := mdnetlink.NewAttributeDecoder(data[unix.SizeofRtMsg:])
	if err != nil {
		return netip.Prefix{}, false
	}

	var addr netip.Addr
	var ours bool
	for attrs.Next() {
		switch attr := attrs.Type(); {
		case attr == unix.RTA_DST: // FRA_DST has the same number
			addr, _ = netip.AddrFromSlice(attrs.Bytes())
		case kind == unix.RTM_DELROUTE && attr == unix.RTA_TABLE:
			ours = attrs.Uint32() == routeTable
		case kind == unix.RTM_DELRULE && attr == unix.FRA_PRIORITY:
			ours = attrs.Uint32() == ruleRefuse
		}
	}

	dst = netip.PrefixFrom(addr, int(data[dstLenAt]))
	return dst, ours && dst.IsValid() && attrs.Err() == nil
}

// hasDeleted reports whether the latest update of a namespace has deleted the route to dst.
func (e *Engine) hasDeleted(nsid int, dst netip.Prefix) bool {
	e.mu.Lock()
	defer e.mu.Unlock()

	for s := range e.byNSID[nsid] {
		deleted := s.kernel.routes.deleted.Load()
		if deleted == nil {
			return false
		}
		if _, found := findRoute(*deleted, dst); !found {
			return false
		}
	}
	return len(e.byNSID[nsid]) > 0
}

// watchRoutes is like watchTables for the routes and rules. The kernel does not report the IPv4 routes that it deletes
// with an interface, but it does report the routes of the interface's addresses when they return.
//
// It ignores the deletion of our route or rule for a prefix if the engine has deleted that route itself.
func (e *Engine) watchRoutes(ctx context.Context, changed func(notices)) error {
	groups := []uint32{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE}
	return watchClients(ctx, nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: groups}, changed, func(m nlwatch.Message) (uint32, bool) {
		if dst, ok := deletedPrefix(m.Type, m.Data); ok && e.hasDeleted(int(m.NetNSID), dst) {
			return 0, false
		}

		ours := m.Type == unix.RTM_NEWROUTE && len(m.Data) > protocolAt && m.Data[protocolAt] == routeProtocol
		return 0, m.NetNSID >= 0 && !ours && m.Type != unix.RTM_NEWRULE
	})
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// prefixOf converts a prefix. nil stands for all addresses of a family.
func prefixOf(n *net.IPNet, family int) netip.Prefix {
	switch {
	case n == nil && family == netlink.FAMILY_V6:
		return defaultPrefixes[1]
	case n == nil:
		return defaultPrefixes[0]
	}
	addr, _ := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(addr.Unmap(), bits)
}

// sameInterfaces reports whether what the kernel said for r also serves for next. That requires that
// notifications have kept it current, which they do only for a namespace with routes, and that next
// uses no interface that may have been attached since.
func (r routing) sameInterfaces(next routing) bool {
	if len(r.routes) == 0 || len(next.routes) == 0 || !slices.Equal(r.lan, next.lan) {
		return false
	}
	return r.usesExit() == next.usesExit() && slices.Equal(r.sources(), next.sources())
}

// sources returns the distinct source addresses of the routes in ascending order.
func (r routing) sources() (list []netip.Addr) {
	for _, route := range r.routes {
		if !slices.Contains(list, route.Source) {
			list = append(list, route.Source)
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return list
}

// changesSince returns the routes that are new or have changed, and the old routes whose prefixes are gone.
// Both lists are sorted.
func (r routing) changesSince(old routing) (written, deleted []Route) {
	rest := old.routes
	for _, route := range r.routes {
		for len(rest) > 0 && rest[0].Prefix.Compare(route.Prefix) < 0 {
			deleted = append(deleted, rest[0])
			rest = rest[1:]
		}

		if len(rest) == 0 || rest[0] != route {
			written = append(written, route)
		}
		if len(rest) > 0 && rest[0].Prefix == route.Prefix {
			rest = rest[1:]
		}
	}
	return written, append(deleted, rest...)
}

package routing

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Each of the host's interfaces on the overlay has one rule for each IP version. The rule selects a table that
// discards the packets for other networks, and that has no route for any other packet:
//
//	iif BRIDGE        table T      blackhole the subnets of named networks
//	iif ow-NETWORK    table T+1    the same, and the subnets of the default network
//
// The host's own addresses have throw routes, so they stay reachable even if the local table comes later.
//
// The rules must precede all rules of other programs, because wg-quick, for example, adds an early rule that
// selects the main table. Rules and routes have the protocol "kernel", which systemd-networkd leaves alone.
const (
	usualPriority          = 6783 // the port of the mesh
	firstTable, tablePairs = 678_300_000, 50_000
)

// tablesOf returns T and T+1 for a bridge. Several daemons can run on one host, so each bridge has its own tables.
func tablesOf(bridge string) (fromDefault, fromNamed int) {
	hash := fnv.New32a()
	hash.Write([]byte(bridge))
	t := firstTable + 2*int(hash.Sum32()%tablePairs)
	return t, t + 1
}

type routingRule struct {
	device          string
	table, priority int
}

type route struct {
	to          netip.Prefix
	table, kind int
}

// setRouting makes the rules and routes for a bridge match r, and reports whether it has changed them.
func setRouting(bridge string, r Interfaces) (changed bool, err error) {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return false, err
	}
	defer h.Close()
	var gap error
	s := routingSync{Handle: h}
	s.fromDefault, s.fromNamed = tablesOf(bridge)
	for _, s.family = range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, routes := s.wanted(bridge, r)
		switch failed := s.sync(rules, routes); {
		case errors.Is(failed, errUnavailable):
			gap = failed
		case !errors.Is(failed, unix.EAFNOSUPPORT) && !errors.Is(failed, unix.EOPNOTSUPP):
			err = errors.Join(err, failed)
		case len(rules) > 0 && s.family == netlink.FAMILY_V4:
			return s.changed, fmt.Errorf("%w: %w", errUnavailable, prereq.RoutingRules4.Missing())
		case len(rules) > 0:
			gap = fmt.Errorf("%w for IPv6: %w", errUnavailable, prereq.RoutingRules6.Missing())
		}
	}
	return s.changed, cmp.Or(err, gap)
}

// routingSync holds the state of setRouting, which handles one IP version at a time.
type routingSync struct {
	*netlink.Handle
	fromDefault, fromNamed int
	family                 int
	changed                bool
}

// wanted returns the rules without their priority, and the routes.
func (s *routingSync) wanted(bridge string, r Interfaces) (rules []routingRule, routes []route) {
	add := func(addrs []netip.Prefix, table int) {
		for _, p := range addrs {
			if p.Addr().Is4() != (s.family == netlink.FAMILY_V4) || p.IsSingleIP() {
				continue
			}
			own := netip.PrefixFrom(p.Addr(), p.Addr().BitLen())
			routes = append(routes, route{own, table, unix.RTN_THROW})
			if !slices.Contains(routes, route{p.Masked(), table, unix.RTN_BLACKHOLE}) {
				routes = append(routes, route{p.Masked(), table, unix.RTN_BLACKHOLE})
			}
		}
	}
	add(r.Named, s.fromDefault)
	if len(routes) == 0 {
		return nil, nil
	}
	add(r.Named, s.fromNamed)
	add(r.Default, s.fromNamed)
	rules = []routingRule{{device: bridge, table: s.fromDefault}}
	for _, name := range r.Names {
		rules = append(rules, routingRule{device: name, table: s.fromNamed})
	}
	return rules, routes
}

// sync starts with the rules. A kernel without policy routing refuses them, whereas it would put the
// routes into its main table.
func (s *routingSync) sync(rules []routingRule, routes []route) error {
	haveRules, firstForeign, err := s.readRules()
	if err != nil {
		return fmt.Errorf("list routing rules: %w", err)
	}
	if len(rules)+len(haveRules) == 0 {
		return nil // most hosts never get further, and their routing tables may be huge
	}
	// With priority 0, the kernel could no longer put the rules that other programs add later in their intended order.
	priority := max(1, min(usualPriority, firstForeign-1))
	for i := range rules {
		rules[i].priority = priority
	}
	if err := each(rules, haveRules, &s.changed, func(r routingRule) error { return s.RuleAdd(s.kernelRule(r)) }); err != nil {
		return fmt.Errorf("add a routing rule: %w", err)
	}
	haveRoutes, err := s.readRoutes()
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	err = errors.Join(
		each(haveRoutes, routes, &s.changed, func(r route) error { return s.RouteDel(r.kernelRoute()) }),
		each(routes, haveRoutes, &s.changed, func(r route) error { return s.RouteReplace(r.kernelRoute()) }),
		each(haveRules, rules, &s.changed, func(r routingRule) error { return s.RuleDel(s.kernelRule(r)) }))
	switch {
	case err != nil:
		return fmt.Errorf("change the routing between networks: %w", err)
	case len(rules) > 0 && firstForeign <= priority:
		return fmt.Errorf("%w: the routing rule with priority %d may route between them", errUnavailable, firstForeign)
	}
	return nil
}

// readRules returns our rules, and the priority of the first rule of another program that may select a route.
func (s *routingSync) readRules() (ours []routingRule, firstForeign int, err error) {
	list, err := s.RuleList(s.family)
	firstForeign = math.MaxInt32
	for _, r := range list {
		switch ofAnyBridge := r.Table >= firstTable && r.Table < firstTable+2*tablePairs; {
		case r.Table == s.fromDefault || r.Table == s.fromNamed:
			ours = append(ours, routingRule{r.IifName, r.Table, r.Priority})
		case !ofAnyBridge && r.Table != unix.RT_TABLE_LOCAL:
			firstForeign = min(firstForeign, max(r.Priority, 0)) // the library reports priority 0 as -1
		}
	}
	return ours, firstForeign, err
}

// each calls f for the elements of list that are not in except, and notes that in changed.
func each[T comparable](list, except []T, changed *bool, f func(T) error) error {
	for _, x := range list {
		if slices.Contains(except, x) {
			continue
		}
		if err := f(x); err != nil {
			return err
		}
		*changed = true
	}
	return nil
}

func (s *routingSync) readRoutes() (list []route, err error) {
	routes, err := s.RouteListFiltered(s.family, &netlink.Route{}, netlink.RT_FILTER_TABLE)
	for _, r := range routes {
		if r.Dst != nil && (r.Table == s.fromDefault || r.Table == s.fromNamed) {
			addr, _ := netip.AddrFromSlice(r.Dst.IP)
			bits, _ := r.Dst.Mask.Size()
			list = append(list, route{netip.PrefixFrom(addr.Unmap(), bits), r.Table, r.Type})
		}
	}
	return list, err
}

func (s *routingSync) kernelRule(r routingRule) *netlink.Rule {
	k := netlink.NewRule()
	k.Family, k.Priority, k.IifName, k.Table, k.Protocol = s.family, r.priority, r.device, r.table, unix.RTPROT_KERNEL
	return k
}

func (r route) kernelRoute() *netlink.Route {
	dst := &net.IPNet{IP: r.to.Addr().AsSlice(), Mask: net.CIDRMask(r.to.Bits(), r.to.Addr().BitLen())}
	return &netlink.Route{Table: r.table, Type: r.kind, Dst: dst, Protocol: unix.RTPROT_KERNEL}
}

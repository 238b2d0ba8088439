package backstop

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Each of the host's interfaces on the overlay has one rule for each IP version. The rule selects a table that
// discards the packets for other networks, and that has no route for any other packet:
//
//	iif BRIDGE        table T      blackhole the subnets of named networks
//	iif ow-NETWORK    table T+1    the same, and the subnets of the default network
//
// The local table comes first, so the host's own addresses stay reachable.
const (
	rulePriority = 6783 // the port of the mesh
	firstTable   = 678_300_000
)

// tablesOf returns T and T+1 for a bridge. Several daemons can run on one host, so each bridge has its own tables.
func tablesOf(bridge string) (fromDefault, fromNamed int) {
	hash := fnv.New32a()
	hash.Write([]byte(bridge))
	t := firstTable + 2*int(hash.Sum32()%50_000)
	return t, t + 1
}

type routingRule struct {
	device string
	table  int
}

type blackhole struct {
	subnet netip.Prefix
	table  int
}

// setRouting makes the rules and routes for a bridge match r, and reports whether it has changed them.
func setRouting(bridge string, r Routing) (changed bool, err error) {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return false, err
	}
	defer h.Close()
	s := routingSync{Handle: h}
	s.fromDefault, s.fromNamed = tablesOf(bridge)
	for _, s.family = range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, routes := s.wanted(bridge, r)
		failed := s.sync(rules, routes)
		switch {
		case !errors.Is(failed, unix.EAFNOSUPPORT) && !errors.Is(failed, unix.EOPNOTSUPP):
			err = errors.Join(err, failed)
		case len(rules) > 0 && s.family == netlink.FAMILY_V4:
			return s.changed, fmt.Errorf("%w: the kernel has no policy routing (CONFIG_IP_MULTIPLE_TABLES)", ErrUnavailable)
		case len(rules) > 0 && err == nil:
			err = fmt.Errorf("%w: the kernel has no IPv6 policy routing (CONFIG_IPV6_MULTIPLE_TABLES)", ErrUnavailable)
		}
	}
	return s.changed, err
}

// routingSync holds the state of setRouting, which handles one IP version at a time.
type routingSync struct {
	*netlink.Handle
	fromDefault, fromNamed int
	family                 int
	changed                bool
}

func (s *routingSync) wanted(bridge string, r Routing) (rules []routingRule, routes []blackhole) {
	add := func(subnets []netip.Prefix, table int) {
		for _, subnet := range subnets {
			if route := (blackhole{subnet.Masked(), table}); subnet.Addr().Is4() == (s.family == netlink.FAMILY_V4) && !slices.Contains(routes, route) {
				routes = append(routes, route)
			}
		}
	}
	if add(r.Named, s.fromDefault); len(routes) == 0 {
		return nil, nil
	}
	add(r.Named, s.fromNamed)
	add(r.Default, s.fromNamed)
	rules = []routingRule{{bridge, s.fromDefault}}
	for _, name := range r.Interfaces {
		rules = append(rules, routingRule{name, s.fromNamed})
	}
	return rules, routes
}

// sync starts with the rules. A kernel without policy routing refuses them, whereas it would put the
// routes into its main table.
func (s *routingSync) sync(rules []routingRule, routes []blackhole) error {
	list, err := s.RuleList(s.family)
	if err != nil {
		return fmt.Errorf("list routing rules: %w", err)
	}
	var haveRules []routingRule
	for _, r := range list {
		if r.Priority == rulePriority && (r.Table == s.fromDefault || r.Table == s.fromNamed) {
			haveRules = append(haveRules, routingRule{r.IifName, r.Table})
		}
	}
	if len(rules)+len(haveRules) == 0 {
		return nil // most hosts never get further, and their routing tables may be huge
	}
	if err := each(rules, haveRules, &s.changed, func(r routingRule) error { return s.RuleAdd(s.kernelRule(r)) }); err != nil {
		return fmt.Errorf("add a routing rule: %w", err)
	}
	haveRoutes, err := s.blackholes()
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	err = errors.Join(
		each(routes, haveRoutes, &s.changed, func(r blackhole) error { return s.RouteReplace(r.kernelRoute()) }),
		each(haveRoutes, routes, &s.changed, func(r blackhole) error { return s.RouteDel(r.kernelRoute()) }),
		each(haveRules, rules, &s.changed, func(r routingRule) error { return s.RuleDel(s.kernelRule(r)) }))
	if err != nil {
		return fmt.Errorf("change the routing between networks: %w", err)
	}
	return nil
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

func (s *routingSync) blackholes() (list []blackhole, err error) {
	filter := &netlink.Route{Type: unix.RTN_BLACKHOLE}
	routes, err := s.RouteListFiltered(s.family, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_TYPE)
	for _, r := range routes {
		if r.Dst != nil && (r.Table == s.fromDefault || r.Table == s.fromNamed) {
			addr, _ := netip.AddrFromSlice(r.Dst.IP)
			bits, _ := r.Dst.Mask.Size()
			list = append(list, blackhole{netip.PrefixFrom(addr.Unmap(), bits), r.Table})
		}
	}
	return list, err
}

func (s *routingSync) kernelRule(r routingRule) *netlink.Rule {
	k := netlink.NewRule()
	k.Family, k.Priority, k.IifName, k.Table = s.family, rulePriority, r.device, r.table
	return k
}

func (r blackhole) kernelRoute() *netlink.Route {
	dst := &net.IPNet{IP: r.subnet.Addr().AsSlice(), Mask: net.CIDRMask(r.subnet.Bits(), r.subnet.Addr().BitLen())}
	return &netlink.Route{Table: r.table, Type: unix.RTN_BLACKHOLE, Dst: dst}
}

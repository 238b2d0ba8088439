package fakehost

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
)

const (
	minMTU6 = 1280 // Linux turns IPv6 off on a device with a smaller MTU

	// These metrics are the same as on a real host.
	subnetMetric6  = 256
	defaultMetric6 = 1024
	fallbackMetric = 2000
)

var (
	multicast = netip.MustParsePrefix("224.0.0.0/4")
	broadcast = netip.MustParseAddr("255.255.255.255")
)

// A Route is an entry in the main routing table.
type Route struct {
	Destination netip.Prefix
	Gateway     netip.Addr
	Device      string
	Metric      int
}

// ipConfig holds the addresses and routes of a device. The slices are replaced and never modified, so
// a copy of an ipConfig can undo a change.
type ipConfig struct {
	addrs  []netip.Prefix
	routes []Route // without the routes to the subnets of addrs
}

func (c ipConfig) has(addr netip.Addr) bool {
	return slices.ContainsFunc(c.addrs, func(p netip.Prefix) bool { return p.Addr() == addr })
}

// addAddress adds an address to a device unless the device has it.
func (l *link) addAddress(addr netip.Prefix) error {
	ip := addr.Addr()
	switch {
	case ip.Is6() && l.mtu < minMTU6:
		return fmt.Errorf("adding address %s: %w", addr, syscall.EINVAL)
	case ip.IsUnspecified(): // Linux acknowledges the request, and does nothing
	case slices.Contains(l.addrs, addr):
	case ip.Is6() && l.has(ip): // an IPv6 address has only one prefix length
	default:
		l.addrs = append(slices.Clip(l.addrs), addr)
	}
	return nil
}

// removeAddress removes an address. With the last IPv4 address of a device, Linux removes its IPv4 routes too.
func (l *link) removeAddress(addr netip.Prefix) {
	if !slices.Contains(l.addrs, addr) {
		return
	}
	l.addrs = without(l.addrs, addr)

	is4 := func(p netip.Prefix) bool { return p.Addr().Is4() }
	if is4(addr) && !slices.ContainsFunc(l.addrs, is4) {
		l.routes = slices.DeleteFunc(slices.Clone(l.routes), func(r Route) bool { return is4(r.Destination) })
	}
}

// restore undoes the additions since a copy of the ipConfig was taken.
func (l *link) restore(before ipConfig) {
	l.routes = before.routes
	for _, addr := range l.addrs[len(before.addrs):] {
		l.removeAddress(addr)
	}
}

func without(list []netip.Prefix, addr netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return p == addr })
}

// configure adds the missing addresses and routes to the interface of a container. After an error,
// the caller must call restore.
func (l *link) configure(a hostnet.Attachment) error {
	for _, addr := range a.Addresses {
		if err := l.addAddress(addr); err != nil {
			return err
		}
	}

	for _, gateway := range []netip.Addr{a.Gateway, a.Gateway6} {
		if !gateway.IsValid() {
			continue
		}
		if err := l.addDefaultRoute(gateway.WithZone(""), a.FallbackRoute); err != nil {
			return fmt.Errorf("adding a default route via %s: %w", gateway, err)
		}
	}

	if !a.NoMulticastRoute && !l.ns.hasRoute(multicast, 0) {
		l.routes = append(slices.Clip(l.routes), Route{Destination: multicast, Device: l.name})
	}
	return nil
}

func (l *link) addDefaultRoute(gateway netip.Addr, fallback bool) error {
	if slices.ContainsFunc(l.routes, func(r Route) bool { return r.Gateway == gateway }) {
		return nil
	}
	if err := l.checkGateway(gateway); err != nil {
		return err
	}

	route := Route{Destination: netip.PrefixFrom(gateway, 0).Masked(), Gateway: gateway, Device: l.name}
	if fallback {
		route.Metric = fallbackMetric + l.index
	} else if gateway.Is6() {
		route.Metric = defaultMetric6
	}
	if l.ns.hasRoute(route.Destination, route.Metric) {
		return device.ErrRouted
	}

	l.routes = append(slices.Clip(l.routes), route)
	return nil
}

// checkGateway returns the error with which Linux refuses an on-link next hop.
func (l *link) checkGateway(gateway netip.Addr) error {
	if gateway.Is6() && l.mtu < minMTU6 {
		return syscall.EINVAL
	}

	switch {
	case gateway.IsUnspecified(), gateway.IsMulticast(), gateway.IsLoopback(), gateway == broadcast:
	case l.has(gateway):
	case slices.ContainsFunc(l.addrs, func(p netip.Prefix) bool { return isBroadcast(p, gateway) }):
	default:
		return nil
	}
	return syscall.EINVAL
}

// isBroadcast reports whether addr is the broadcast address of an IPv4 subnet.
func isBroadcast(subnet netip.Prefix, addr netip.Addr) bool {
	const longest = 30 // longer prefixes have no broadcast address; see RFC 3021
	return addr.Is4() && subnet.Bits() <= longest && subnet.Contains(addr) && !subnet.Contains(addr.Next())
}

func (ns *netNS) hasRoute(destination netip.Prefix, metric int) bool {
	for _, l := range ns.links {
		if slices.ContainsFunc(l.routes, func(r Route) bool { return r.Destination == destination && r.Metric == metric }) {
			return true
		}
	}
	return false
}

// Routes returns the sorted routes of a namespace, or of the host if netns is empty.
func (m *Machine) Routes(netns string) (list []Route) {
	m.mu.Lock()
	defer m.mu.Unlock()

	ns := m.netNS(netns)
	if ns == nil {
		return nil
	}

	for _, l := range ns.links {
		list = append(list, l.routes...)
		for _, addr := range l.addrs {
			route := Route{Destination: addr.Masked(), Device: l.name}
			switch ip := addr.Addr(); {
			case l.kind == kindLoopback, ip.IsMulticast():
			case ip.Is6():
				route.Metric = subnetMetric6
				list = append(list, route)
			case !addr.IsSingleIP() && !route.Destination.Addr().IsUnspecified():
				list = append(list, route)
			}
		}
	}

	slices.SortFunc(list, func(a, b Route) int {
		return cmp.Or(a.Destination.Compare(b.Destination), cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Device, b.Device))
	})
	return slices.Compact(list)
}

// RemoveAddress removes an address from a device of the host. It is no error if either is missing.
func (m *Machine) RemoveAddress(name string, addr netip.Prefix) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if l := m.own.links[name]; l != nil {
		l.removeAddress(addr)
	}
}

// editWorkload calls edit with a port, if the port exists.
func (m *Machine) editWorkload(port string, edit func(*link)) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if l := m.own.links[port]; l != nil && l.request != nil {
		edit(l)
	}
}

// RemoveWorkloadAddress removes an address from the interface behind a port.
func (m *Machine) RemoveWorkloadAddress(port string, addr netip.Prefix) {
	m.editWorkload(port, func(l *link) {
		l.guest.addrs = without(l.guest.addrs, addr)
		if l.peer != nil {
			l.peer.removeAddress(addr)
		}
	})
}

// ReplaceGateway changes a default route of the interface behind a port, or removes the route if next is zero.
func (m *Machine) ReplaceGateway(port string, old, next netip.Addr) {
	m.editWorkload(port, func(l *link) {
		if l.peer == nil || !old.IsValid() {
			return
		}

		var routes []Route
		for _, r := range l.peer.routes {
			if r.Gateway == old && !next.IsValid() {
				continue
			}
			if r.Gateway == old {
				r.Gateway = next
			}
			routes = append(routes, r)
		}
		l.peer.routes = routes
	})
}

// SetWorkloadMTU sets the MTU of the interface behind a port.
func (m *Machine) SetWorkloadMTU(port string, mtu int) {
	m.editWorkload(port, func(l *link) { cmp.Or(l.peer, l).mtu = mtu })
}

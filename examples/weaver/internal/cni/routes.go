package cni

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"slices"

	"github.com/containernetworking/cni/pkg/types"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// The destinations of default routes.
var (
	everywhere4 = net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}
	everywhere6 = net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}
)

// Package netlink defines these constants only on Linux.
const (
	rtnhOnLink = 4   // RTNH_F_ONLINK
	scopeLink  = 253 // RT_SCOPE_LINK
)

// hasOwnRoutes reports whether ipam.routes replaces the default route via the host. A default route
// without any gateway can only mean the host, so it does not count.
func (c *config) hasOwnRoutes() bool {
	viaHost := func(r *types.Route) bool {
		return r != nil && (r.Dst.String() == "0.0.0.0/0" || r.Dst.String() == "::/0") && r.GW == nil && c.IPAM.Gateway == nil
	}
	return len(c.IPAM.Routes) > 0 && !slices.ContainsFunc(c.IPAM.Routes, viaHost)
}

// ownRoutes returns ipam.routes with their next hops.
func (c *config) ownRoutes() (routes []*types.Route) {
	for _, r := range c.IPAM.Routes {
		routes = append(routes, withGateway(r, c.IPAM.Gateway))
	}
	return routes
}

// withGateway returns a copy of a route that leads via gateway, unless the route has a next hop already or
// belongs to the other IP family.
func withGateway(r *types.Route, gateway net.IP) *types.Route {
	r = r.Copy()
	if r.GW == nil && sameFamily(r.Dst.IP, gateway) {
		r.GW = gateway
	}
	return r
}

func isDefault(r *types.Route) bool {
	ones, _ := r.Dst.Mask.Size()
	return ones == 0
}

func sameFamily(a, b net.IP) bool { return (a.To4() == nil) == (b.To4() == nil) }

// addRoutes installs routes on a container's interface. It skips a route if the container already has a
// route to that destination, and returns the routes that it has added.
func addRoutes(netns string, att api.Attachment, routes []*types.Route) (added []*types.Route, err error) {
	err = namespace.Do(netns, func() error {
		link, err := netlink.LinkByName(att.Interface)
		if err != nil {
			return err
		}
		for _, r := range routes {
			switch err := netlink.RouteAdd(kernelRoute(r, link, att.Addresses)); {
			case err == nil:
				added = append(added, r)
			case !errors.Is(err, fs.ErrExist):
				return fmt.Errorf("add route %s: %w", &r.Dst, err)
			}
		}
		return nil
	})
	return added, err
}

// kernelRoute converts a route for a link that has the given addresses.
func kernelRoute(r *types.Route, link netlink.Link, addrs []netip.Prefix) *netlink.Route {
	route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: &r.Dst, Gw: r.GW, MTU: r.MTU, AdvMSS: r.AdvMSS, Priority: r.Priority}
	if r.Table != nil {
		route.Table = *r.Table
	}
	if r.Scope != nil {
		route.Scope = netlink.Scope(*r.Scope)
	}

	// DHCP describes an on-link route with the router 0.0.0.0 (RFC 3442).
	if r.GW.IsUnspecified() {
		route.Gw = nil
		route.Scope = scopeLink
		return route
	}

	// The overlay is one Ethernet segment, so a gateway outside the container's subnets is a neighbour too.
	gateway, ok := netip.AddrFromSlice(r.GW)
	if ok && !slices.ContainsFunc(addrs, func(p netip.Prefix) bool { return p.Contains(gateway.Unmap()) }) {
		route.Flags = rtnhOnLink
	}
	return route
}

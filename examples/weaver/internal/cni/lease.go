package cni

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
)

// A lease is the result of a delegate's ADD.
type lease struct {
	types100.Result
	addrs []netip.Prefix // the addresses of IPs
}

func newLease(result types100.Result) (lease, error) {
	l := lease{Result: result}
	if slices.Contains(l.IPs, nil) || slices.Contains(l.Routes, nil) {
		return l, errors.New("an element of a list in the result is null")
	}
	if len(l.IPs) == 0 {
		return l, errors.New("the result has no address")
	}
	for _, ip := range l.IPs {
		addr, err := netip.ParsePrefix(ip.Address.String())
		if err != nil {
			return l, err
		}
		l.addrs = append(l.addrs, addr)
	}
	return l, nil
}

// gateway returns the lease's gateway for the IP family of dst, or nil.
func (l lease) gateway(dst net.IP) net.IP {
	for _, ip := range l.IPs {
		if ip.Gateway != nil && sameFamily(ip.Gateway, dst) {
			return ip.Gateway
		}
	}
	return nil
}

// routes returns the lease's routes with their next hops. If it has no routes and defaultRoute is
// true, routes returns a default route via each of its gateways.
func (l lease) routes(defaultRoute bool) (routes []*types.Route) {
	for _, r := range l.Routes {
		routes = append(routes, withGateway(r, l.gateway(r.Dst.IP)))
	}
	if len(routes) > 0 || !defaultRoute {
		return routes
	}
	for _, everywhere := range []net.IPNet{everywhere4, everywhere6} {
		if gateway := l.gateway(everywhere.IP); gateway != nil {
			routes = append(routes, &types.Route{Dst: everywhere, GW: gateway})
		}
	}
	return routes
}

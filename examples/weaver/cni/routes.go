package cni

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/containernetworking/cni/pkg/types"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/host/namespace"
)

// hasOwnRoutes reports whether ipam.routes replaces the default route via the host. A default route
// without any gateway can only mean the host, so it does not count.
func (c *config) hasOwnRoutes() bool {
	viaHost := func(r *types.Route) bool {
		return r != nil && (r.Dst.String() == "0.0.0.0/0" || r.Dst.String() == "::/0") && r.GW == nil && c.IPAM.Gateway == nil
	}
	return len(c.IPAM.Routes) > 0 && !slices.ContainsFunc(c.IPAM.Routes, viaHost)
}

// addRoutes installs ipam.routes on a container's interface.
func (c *config) addRoutes(netns, iface string) error {
	return namespace.Do(netns, func() error {
		link, err := netlink.LinkByName(iface)
		if err != nil {
			return err
		}
		for _, r := range c.IPAM.Routes {
			route := netlink.Route{LinkIndex: link.Attrs().Index, Dst: &r.Dst, Gw: r.GW}
			if route.Gw == nil && (r.Dst.IP.To4() == nil) == (c.IPAM.Gateway.To4() == nil) {
				route.Gw = c.IPAM.Gateway
			}
			if err := netlink.RouteAdd(&route); err != nil && !errors.Is(err, fs.ErrExist) {
				return fmt.Errorf("add route %s: %w", &r.Dst, err)
			}
		}
		return nil
	})
}

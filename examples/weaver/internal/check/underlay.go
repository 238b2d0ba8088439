package check

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/format/hostresolver"
	"github.com/overweave/overweave/internal/kernel/device"
)

// checkUnderlay warns of peers, gateways and DNS servers whose addresses lie inside a range.
// checkRange does not see them, because the host reaches them via its default route.
func checkUnderlay(ctx context.Context, c *Config) (list []Result) {
	ranges := c.ranges()
	if len(ranges) == 0 {
		return nil
	}
	rangeOf := func(addr netip.Addr) int {
		return slices.IndexFunc(ranges, func(r netip.Prefix) bool { return r.Contains(addr) })
	}
	warn := func(what string, addrs []netip.Addr) {
		slices.SortFunc(addrs, netip.Addr.Compare)
		for _, addr := range slices.Compact(addrs) {
			if i := rangeOf(addr); i >= 0 {
				list = append(list, Result{Check: "range", State: Warning, Text: fmt.Sprintf(
					"%s %s lies inside the range %s; containers cannot reach it, and this host cannot reach a container that gets the same address; "+
						"choose another --ipalloc-range on all hosts", what, addr, ranges[i])})
			}
		}
	}
	var peers []netip.Addr
	for _, target := range slices.Concat(c.Peers, c.targets) {
		peers = append(peers, hostresolver.LookupTarget(ctx, target, c.Range6.IsValid())...)
	}
	warn("peer", peers)
	gateways, _ := device.DefaultGateways(c.Bridge) // checkRange reports that the routes cannot be read
	warn("default gateway", gateways)

	resolvers := slices.DeleteFunc(hostresolver.Servers(c.ResolvConf), func(addr netip.Addr) bool { return rangeOf(addr) < 0 })
	if len(resolvers) > 0 {
		own, _ := device.Addresses(c.Bridge)
		own6, _ := device.Addresses6(c.Bridge)
		own = append(own, own6...)
		containers, _ := device.Answers(ctx, c.Bridge, resolvers) // without a bridge there are no containers
		warn("name server", slices.DeleteFunc(resolvers, func(addr netip.Addr) bool {
			return containers[addr] != nil || slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == addr })
		}))
	}
	return list
}

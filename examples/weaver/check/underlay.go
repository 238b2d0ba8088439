package check

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/underlay"
	"github.com/overweave/overweave/internal/device"
)

// checkUnderlay warns of peers, gateways and DNS servers whose addresses lie inside the range.
// checkRange does not see them, because the host reaches them via its default route.
func checkUnderlay(ctx context.Context, c *Config) (list []Result) {
	warn := func(what string, addrs []netip.Addr) {
		slices.SortFunc(addrs, netip.Addr.Compare)
		for _, addr := range slices.Compact(addrs) {
			if c.Range.Contains(addr) {
				list = append(list, Result{Check: "range", State: Warning, Text: fmt.Sprintf(
					"%s %s lies inside the range %s; containers cannot reach it, and this host cannot reach a container that gets the same address; "+
						"choose another --ipalloc-range on all hosts", what, addr, c.Range)})
			}
		}
	}
	if !c.Range.IsValid() {
		return nil
	}
	var peers []netip.Addr
	for _, target := range slices.Concat(c.Peers, c.targets) {
		peers = append(peers, underlay.Lookup(ctx, target)...)
	}
	warn("peer", peers)
	gateways, _ := device.DefaultGateways(c.Bridge) // checkRange reports that the routes cannot be read
	warn("default gateway", gateways)

	resolvers := slices.DeleteFunc(underlay.Resolvers(c.ResolvConf), func(addr netip.Addr) bool { return !c.Range.Contains(addr) })
	if len(resolvers) > 0 {
		own, _ := device.Addresses(c.Bridge)
		containers, _ := device.Answers(ctx, c.Bridge, resolvers) // without a bridge there are no containers
		warn("name server", slices.DeleteFunc(resolvers, func(addr netip.Addr) bool {
			return containers[addr] != nil || slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == addr })
		}))
	}
	return list
}

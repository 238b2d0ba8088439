package attach

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/iplist"
	"github.com/overweave/overweave/internal/device"
)

// Gateways provides the host's addresses on the overlay, which containers use as default gateways.
type Gateways interface {
	// Addresses returns the configured addresses.
	Addresses() []netip.Prefix
	// Usable returns the addresses that containers may use, and the reason why others are missing.
	Usable() (list []netip.Prefix, trouble string)
}

const gatewayPoll = 20 * time.Millisecond

// awaitGateway returns the address of this host for the default route of a container with the addresses addrs. It waits until the host
// has one, since both may be waiting for the bootstrap of the address ring.
func awaitGateway(ctx context.Context, g Gateways, expose bool, addrs []netip.Prefix) (netip.Addr, error) {
	if !expose && len(g.Addresses()) == 0 {
		return netip.Addr{}, fmt.Errorf("%w: a default route needs the host's overlay address as its gateway; "+
			`run "weaver expose", launch it with --expose, or set "defaultRoute" to false`, ErrUnfit)
	}
	tick := time.NewTicker(gatewayPoll)
	defer tick.Stop()
	for {
		host, trouble := g.Usable()
		if len(host) > 0 {
			return chooseGateway(host, addrs)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return netip.Addr{}, fmt.Errorf("%w: the host has no address on the overlay yet: %s", ctx.Err(), cmp.Or(trouble, "the allocation is still pending"))
		}
	}
}

// ensureGateway replaces the gateway of a container by another address of the host, if the host no longer has that one. It skips attachments
// locked by a request.
func (r *reconciler) ensureGateway(att api.Attachment) (done device.Changes, busy bool, err error) {
	host := r.m.gateways.Addresses()
	if !att.Gateway.IsValid() || iplist.Has(host, att.Gateway) {
		return nil, false, nil
	}
	next, err := chooseGateway(host, att.Addresses)
	if err != nil {
		return nil, false, nil // until the host gets an address
	}
	locked := r.m.WithLock(att, func(att api.Attachment) {
		if err = device.ReplaceGateway(att.NetNS, att.Port, att.Gateway, next); err == nil {
			done = device.Changes{fmt.Sprintf("%s: default route via %s", att.ID, next)}
			att.Gateway = next
			err = r.m.Put(att)
		}
	})
	return done, !locked, err
}

// chooseGateway returns the first of the host's addresses whose subnet contains an address of the container, because only then
// the host has a route to the container. If the subnet of the container is smaller, the gateway may be outside of it. Weave Net
// gives the host an additional address in each such subnet: section 4.7 of docs/protocol/weavenet-ipam.md.
func chooseGateway(host, addrs []netip.Prefix) (netip.Addr, error) {
	for _, h := range host {
		for _, addr := range addrs {
			if h.Contains(addr.Addr()) {
				return h.Addr(), nil
			}
		}
	}
	return netip.Addr{}, fmt.Errorf("%w: the host's overlay address %v does not share a subnet with %v; "+
		`choose a subnet of --ipalloc-default-subnet, or set "defaultRoute" to false`, ErrUnfit, host, addrs)
}

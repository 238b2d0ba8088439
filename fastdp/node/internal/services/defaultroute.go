package services

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/backoff"
)

const hostAddressPoll = 20 * time.Millisecond

// AwaitHost waits until the host has verified addresses in the default network. Like a workload, the host
// may be waiting for the bootstrap of the address ring.
func (g *Gateways) AwaitHost(ctx context.Context) ([]netip.Prefix, error) {
	for {
		host, trouble := g.cfg.HostAddrs.Usable()
		if len(host) > 0 {
			return host, nil
		}

		if backoff.Sleep(ctx, hostAddressPoll) != nil {
			return nil, fmt.Errorf("%w: the host has no address on the overlay yet: %s", ctx.Err(), cmp.Or(trouble, "the allocation is still pending"))
		}
	}
}

// Choose returns the gateways for the default routes of a workload that has requested addrs. In a named
// network, the host must already be a member.
func (g *Gateways) Choose(ctx context.Context, att workload.Record, addrs []netip.Prefix) (v4, v6 netip.Addr, err error) {
	host := g.ownAddresses(att)
	if att.Network == "" {
		if !g.cfg.Expose && len(host) == 0 {
			return v4, v6, fmt.Errorf("%w: a default route needs the host's overlay address as its gateway; %s",
				workload.ErrUnsupported, g.cfg.Terms.Of(nodeext.TermExpose))
		}

		host, err = g.AwaitHost(ctx)
		if err != nil {
			return v4, v6, err
		}
	}

	return g.chooseGateways(host, addrs)
}

// Repair returns the gateways that a workload needs because the host no longer has its present gateways.
// The result is zero if nothing has to change, or until the host gets an address.
func (g *Gateways) Repair(att workload.Record) workload.Repair {
	host := g.HostAddresses(att)
	host4, host6 := overlayip.Split(host)
	replacement := func(gateway netip.Addr, candidates []netip.Prefix) (next netip.Addr) {
		if gateway.IsValid() && !overlayip.Has(host, gateway) {
			next, _ = g.chooseGateway(candidates, att.Addresses)
		}
		return next
	}

	repair := workload.Repair{
		Gateway:  replacement(att.Gateway, host4),
		Gateway6: replacement(att.Gateway6, host6),
	}

	// A stored record that release 0.6 has rewritten has the host's own address in place of a shared gateway.
	if shared := g.Shared(att); shared.IsValid() && att.Gateway.IsValid() && att.Gateway != shared {
		repair.Gateway = shared
	}
	return repair
}

// chooseGateways returns a gateway for each IP family in which both the host and the container have
// an address. There must be at least one such family.
func (g *Gateways) chooseGateways(host, addrs []netip.Prefix) (v4, v6 netip.Addr, err error) {
	host4, host6 := overlayip.Split(host)
	addrs4, addrs6 := overlayip.Split(addrs)
	use6 := len(host6) > 0 && len(addrs6) > 0
	if use6 {
		v6, err = g.chooseGateway(host6, addrs6)
	}
	if err == nil && !use6 {
		v4, err = g.chooseGateway(host, addrs)
	} else if err == nil && len(host4) > 0 && len(addrs4) > 0 {
		v4, err = g.chooseGateway(host4, addrs4)
	}
	return v4, v6, err
}

// chooseGateway returns the first of the host's addresses whose subnet contains an address of the container,
// because only then does the host have a route to the container. If the container's subnet is smaller, the gateway
// may lie outside it. Weave Net gives the host another address in each such subnet instead; see section 4.7 of
// docs/protocol/weavenet-ipam.md.
func (g *Gateways) chooseGateway(host, addrs []netip.Prefix) (netip.Addr, error) {
	for _, h := range host {
		for _, addr := range addrs {
			if h.Contains(addr.Addr()) {
				return h.Addr(), nil
			}
		}
	}
	return netip.Addr{}, fmt.Errorf("%w: the host's overlay address %v does not share a subnet with %v; "+
		"choose a subnet of %s", workload.ErrUnsupported, host, addrs, g.cfg.Terms.Of(nodeext.TermDefaultSubnet))
}

package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/engine/backoff"
)

// Gateways provides the host's addresses on the overlay, which containers use as default gateways.
type Gateways interface {
	// Addresses returns the configured addresses.
	Addresses() []netip.Prefix
	// Usable returns the addresses that containers may use. If any address is missing, trouble says why.
	Usable() (list []netip.Prefix, trouble string)
}

const gatewayPoll = 20 * time.Millisecond

// awaitGateways returns the host's addresses for the default routes of a workload with the addresses addrs.
func (c Config) awaitGateways(ctx context.Context, addrs []netip.Prefix) (v4, v6 netip.Addr, err error) {
	if !c.Expose && len(c.Gateways.Addresses()) == 0 {
		return v4, v6, fmt.Errorf("%w: a default route needs the host's overlay address as its gateway; %s", ErrUnsupported, c.Terms.Of(nodeext.TermExpose))
	}
	host, err := awaitHost(ctx, c.Gateways)
	if err != nil {
		return v4, v6, err
	}
	return c.chooseGateways(host, addrs)
}

// awaitHost waits until the host has verified addresses. Like the workload, it may be waiting for the bootstrap
// of the address ring.
func awaitHost(ctx context.Context, g Gateways) ([]netip.Prefix, error) {
	for {
		host, trouble := g.Usable()
		if len(host) > 0 {
			return host, nil
		}
		if backoff.Sleep(ctx, gatewayPoll) != nil {
			return nil, fmt.Errorf("%w: the host has no address on the overlay yet: %s", ctx.Err(), cmp.Or(trouble, "the allocation is still pending"))
		}
	}
}

// ensureGateway gives a container another gateway if the host no longer has the previous address. It skips an
// attachment that a request has locked.
func (r *reconciler) ensureGateway(att store.Attachment) (done []string, err error) {
	host := r.m.Networks.HostAddresses(att)
	host4, host6 := overlayip.Split(host)
	replacement := func(gateway netip.Addr, candidates []netip.Prefix) (next netip.Addr) {
		if gateway.IsValid() && !overlayip.Has(host, gateway) {
			next, _ = r.m.cfg.chooseGateway(candidates, att.Addresses) // zero until the host gets an address
		}
		return next
	}
	next4, next6 := replacement(att.Gateway, host4), replacement(att.Gateway6, host6)
	if shared := r.m.Moves.sharedGateway(att); shared.IsValid() && att.Gateway.IsValid() && att.Gateway != shared {
		next4 = shared // release 0.6 has replaced it
	}
	if !next4.IsValid() && !next6.IsValid() {
		return nil, nil
	}
	err = r.m.locked(att, func(att store.Attachment) error {
		replace := func(gateway *netip.Addr, next netip.Addr) error {
			if !next.IsValid() {
				return nil
			}
			if !att.TAP { // for a guest, only the record changes
				err := r.m.inside(att, func(path string) error { return r.m.machine.ReplaceGateway(path, att.Port, *gateway, next) })
				if err != nil {
					return err
				}
			}
			done, *gateway = append(done, fmt.Sprintf("%s: default route via %s", att.ID, next)), next
			return r.m.Put(att)
		}
		return errors.Join(replace(&att.Gateway, next4), replace(&att.Gateway6, next6))
	})
	return done, err
}

// chooseGateways returns a gateway for each IP family in which both the host and the container have
// an address. There must be at least one such family.
func (c Config) chooseGateways(host, addrs []netip.Prefix) (v4, v6 netip.Addr, err error) {
	host4, host6 := overlayip.Split(host)
	addrs4, addrs6 := overlayip.Split(addrs)
	use6 := len(host6) > 0 && len(addrs6) > 0
	if use6 {
		v6, err = c.chooseGateway(host6, addrs6)
	}
	if err == nil && !use6 {
		v4, err = c.chooseGateway(host, addrs)
	} else if err == nil && len(host4) > 0 && len(addrs4) > 0 {
		v4, err = c.chooseGateway(host4, addrs4)
	}
	return v4, v6, err
}

// chooseGateway returns the first of the host's addresses whose subnet contains an address of the container,
// because only then does the host have a route to the container. If the container's subnet is smaller, the gateway
// may lie outside it. Weave Net gives the host another address in each such subnet instead; see section 4.7 of
// docs/protocol/weavenet-ipam.md.
func (c Config) chooseGateway(host, addrs []netip.Prefix) (netip.Addr, error) {
	for _, h := range host {
		for _, addr := range addrs {
			if h.Contains(addr.Addr()) {
				return h.Addr(), nil
			}
		}
	}
	return netip.Addr{}, fmt.Errorf("%w: the host's overlay address %v does not share a subnet with %v; "+
		"choose a subnet of %s", ErrUnsupported, host, addrs, c.Terms.Of(nodeext.TermDefaultSubnet))
}

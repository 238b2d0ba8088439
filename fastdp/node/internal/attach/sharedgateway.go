package attach

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/dhcp"
)

// A saved or migrated workload remembers its gateway and its resolver. Both are therefore one address that every
// host answers for, instead of the host's own address.

// chooseSharedGateway returns the shared gateway for a request, or zero if the workload uses the host's own address.
func (v *Moves) chooseSharedGateway(ctx context.Context, att store.Attachment, o Options) (netip.Prefix, error) {
	mayMove := o.Movable || att.Movable()
	wanted := (mayMove || att.Keep && att.TAP) && (o.Resolver || o.DefaultRoute)
	if wanted && mayMove && v.noSharedGateways != nil {
		v.m.cfg.Log.Warn("gateway and resolver change when the workload moves", "attachment", att.ID, "err", v.noSharedGateways)
	}
	addr := dhcp.FirstIPv4(att.Addresses)
	if att.SharedGateway.Contains(addr.Addr()) || att.Incoming {
		return att.SharedGateway, nil
	}
	if !wanted || v.m.cfg.Pools.V4 == nil || !v.canServe(att, addr.Addr()) {
		return netip.Prefix{}, nil
	}
	gateway, err := v.Directory.Gateway(ctx, att.NetworkID, addr.Masked())
	if err != nil && !mayMove && ctx.Err() == nil { // for example because the subnet is full
		v.m.cfg.Log.Warn("guest uses the host's own address as its gateway", "attachment", att.ID, "err", err)
		return netip.Prefix{}, nil
	}
	return gateway, err
}

// canServe reports whether this host can have an address as a shared gateway in an attachment's network.
func (v *Moves) canServe(att store.Attachment, addr netip.Addr) bool {
	inSubnet := func(own netip.Prefix) bool { return own.Contains(addr) }
	return addr.IsValid() && v.noSharedGateways == nil && slices.ContainsFunc(v.m.Networks.ownAddresses(att), inSubnet)
}

// sharedGateway returns the shared gateway of an attachment if this host answers for it, and otherwise zero.
func (v *Moves) sharedGateway(att store.Attachment) netip.Addr {
	if addr := att.SharedGateway.Addr(); v.canServe(att, addr) {
		return addr
	}
	return netip.Addr{}
}

// SharedGateways returns the shared gateways that this host answers for, sorted by address.
func (v *Moves) SharedGateways() (list []machine.SharedGateway) {
	for _, att := range v.m.gatewayUsers() {
		if addr := v.sharedGateway(att); addr.IsValid() {
			list = append(list, machine.SharedGateway{Addr: addr, Network: att.NetworkSubnet()})
		}
	}
	return list
}

// gatewayUsers returns one attachment for each shared gateway, sorted by the gateway's address.
func (t *Table) gatewayUsers() (list []store.Attachment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, addr := range slices.SortedFunc(maps.Keys(t.bySharedGateway), netip.Addr.Compare) {
		list = append(list, t.attached[t.bySharedGateway[addr][0]])
	}
	return list
}

// openGateways takes over the shared gateways of the previous run.
func (v *Moves) openGateways() {
	if err := v.applyGateways(); errors.Is(err, errors.ErrUnsupported) { // the host retries after other errors
		v.noSharedGateways = err
	}
}

// applyGateways makes the host answer for the shared gateways of its attachments.
func (v *Moves) applyGateways() error {
	if v.noSharedGateways != nil {
		return nil
	}
	v.gatewaysMu.Lock() // otherwise an older list could be set last
	defer v.gatewaysMu.Unlock()
	return v.guests.SetGateways(v.SharedGateways())
}

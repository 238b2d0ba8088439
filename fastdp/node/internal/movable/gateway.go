package movable

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/ipam/network"
)

// gatewayPrefix starts the IDs of the records that reserve the addresses of shared gateways. No workload can have
// such an ID.
const gatewayPrefix = workload.MovableID + ":gateway:"

func (r Record) isGateway() bool { return strings.HasPrefix(r.ID, gatewayPrefix) }

func (r Record) liveGateway() bool { return r.Live() && r.isGateway() }

// usableGateway reports whether a record is a gateway that a new workload may get.
func (r Record) usableGateway() bool { return r.liveGateway() && !r.retiring() }

// Owner describes the owner of the record's addresses for an operator.
func (r Record) Owner() string {
	if r.isGateway() {
		return "the gateway of virtual machines"
	}
	return r.ID + " on " + r.Place()
}

// Gateway returns the address of the shared gateway in an IPv4 subnet, and allocates it if necessary. The address
// lasts until the caller calls release, and then for as long as a workload has it; see [Config.GatewayUses].
//
// Hosts that call Gateway at the same moment may each allocate an address. That does no harm, because a workload's
// identity names its gateway, and a host answers for the gateways of all its workloads.
func (d *Directory) Gateway(ctx context.Context, networkID string, subnet netip.Prefix) (addr netip.Prefix, release func(), err error) {
	if err := d.WaitSync(ctx); err != nil {
		return netip.Prefix{}, nil, err
	}
	if err := d.holding.Acquire(ctx, 1); err != nil {
		return netip.Prefix{}, nil, err
	}
	defer d.holding.Release(1)

	existing := d.list(func(r Record) bool {
		return r.usableGateway() && r.NetworkID == networkID && r.Addresses[0].Masked() == subnet
	})
	if len(existing) > 0 {
		addr = existing[0].Addresses[0]
		return addr, d.choose(addr), nil
	}

	// On the holder of a retiring gateway, this may return that gateway, which then starts a new term.
	ctx, cancel := context.WithTimeout(ctx, allocatorTimeout)
	defer cancel()
	addrs, err := d.cfg.Pools.Allocate(ctx, gatewayPrefix+networkID+":"+subnet.String(), subnet)
	if err != nil {
		return netip.Prefix{}, nil, fmt.Errorf("allocate the shared gateway: %w", err)
	}

	addr = addrs[0]
	if err := d.recordGateway(networkID, addr); err != nil {
		return netip.Prefix{}, nil, err
	}
	return addr, d.choose(addr), nil
}

// ClaimGateway is like [Directory.Gateway] for a specific address.
func (d *Directory) ClaimGateway(ctx context.Context, networkID string, addr netip.Prefix) (release func(), err error) {
	if err := d.holding.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer d.holding.Release(1)

	id := gatewayID(networkID, addr)
	if d.Get(id).usableGateway() {
		return d.choose(addr), nil
	}

	ctx, cancel := context.WithTimeout(ctx, allocatorTimeout)
	defer cancel()
	if err = d.cfg.Pools.Claim(ctx, id, addr); err == nil {
		if err := d.recordGateway(networkID, addr); err != nil {
			return nil, err
		}
		return d.choose(addr), nil
	}

	// Another host may have just claimed the same gateway. Its record then follows.
	for event := range d.shared.WatchPrefix(ctx, recordKey+id) {
		d.Learn(event.Value)
		if d.Get(id).usableGateway() {
			return d.choose(addr), nil
		}
	}
	return nil, err
}

func gatewayID(networkID string, addr netip.Prefix) string {
	return gatewayPrefix + networkID + ":" + addr.String()
}

func (d *Directory) recordGateway(networkID string, addr netip.Prefix) error {
	id := gatewayID(networkID, addr)
	addrs := []netip.Prefix{addr}
	r := Record{ID: id, Born: time.Now().UnixMilli(), Term: d.Get(id).Term, Identity: Identity{Identity: workload.Identity{Addresses: addrs, NetworkID: networkID}}}
	return d.Assign(r, d.cfg.Bus.Self())
}

// endGateways ends the gateways of removed networks that this host has created, or whose addresses it holds.
func (d *Directory) endGateways(ring ring) (err error) {
	self := d.cfg.Bus.Self().Name
	for _, r := range d.list(Record.liveGateway) {
		ours := r.Host == self || ring.entryOf(r.Addresses[0].Addr()).Peer == self
		if ours && d.networkRemoved(r.NetworkID) {
			err = errors.Join(err, d.End(r))
		}
	}
	return err
}

func (d *Directory) networkRemoved(id string) bool {
	return id != "" && d.cfg.Networks != nil && errors.Is(d.cfg.Networks.Check(id), network.ErrRemoved)
}

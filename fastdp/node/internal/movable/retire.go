package movable

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// A gateway ends with its last workload. Only its own host knows a kept workload that is not movable,
// and any host may give the gateway to a new workload at any time. The host that holds the gateway's
// address therefore ends it in two phases:
//
//  1. If every host has reported that it does not use the gateway, the holder marks it as retiring.
//  2. No host gives a retiring gateway to a workload. A host without users stores the mark, and
//     confirms it in its report. When every host has confirmed, the holder ends the gateway.
//
// If a host reports a user instead, or its report disappears, the holder starts a new term without the
// mark. An offline host, a station or Weave Net has no report, and so keeps all gateways alive.

const reportKey = "gateways/" // and the name of a peer

// A report says which gateways a host needs.
type report struct {
	// Used lists the gateways of the host's own workloads.
	Used []netip.Addr `json:"used,omitempty"`
	// Retired has the terms of the retiring gateways that the host will not use again, by ID.
	Retired map[string]uint64 `json:"retired,omitempty"`
}

// retiring reports whether a gateway has the mark. Nothing else revises a gateway.
func (r Record) retiring() bool { return r.liveGateway() && r.Revision > 0 }

// reviewGateways does this host's part in ending unused gateways. The caller holds d.holding, so no
// request chooses a gateway meanwhile.
func (d *Directory) reviewGateways(ctx context.Context, ring ring) error {
	// A request stores its workload before it releases the gateway, so the order of these lines matters.
	used := d.chosenGateways()
	networks := map[netip.Prefix]string{}
	for gateway, user := range d.cfg.GatewayUses() {
		if gateway.Addr().Is4() { // an IPv6 gateway is not allocated
			used = append(used, gateway.Addr())
			networks[gateway] = user.NetworkID
		}
	}

	return errors.Join(d.restoreGateways(ctx, networks), d.retireGateways(ring, used))
}

// retireGateways reports the gateways that this host uses, and takes the next step for the gateways
// whose addresses it holds.
func (d *Directory) retireGateways(ring ring, used []netip.Addr) error {
	gateways := d.list(Record.liveGateway)
	if len(gateways) == 0 {
		return nil
	}

	moving := map[netip.Addr]bool{}
	for _, r := range d.list(Record.Live) {
		moving[r.SharedGateway.Addr()] = true
	}
	if err := d.publishReport(gateways, used, moving); err != nil {
		return err
	}

	self := d.cfg.Bus.Self().Name
	gateways = slices.DeleteFunc(gateways, func(r Record) bool { return ring.entryOf(r.Addresses[0].Addr()).Peer != self })
	if len(gateways) == 0 {
		return nil
	}

	var errs []error
	reports, complete := d.readReports(ring)
	for _, r := range gateways {
		addr := r.Addresses[0].Addr()
		uses := func(host report) bool { return slices.Contains(host.Used, addr) }
		undecided := func(host report) bool { return host.Retired[r.ID] != r.Term }
		needed := !complete || moving[addr] || slices.ContainsFunc(reports, uses)

		switch {
		case needed && r.retiring():
			errs = append(errs, d.Assign(r, d.cfg.Bus.Self()))
		case needed:
		case !r.retiring():
			r.Revision++
			errs = append(errs, d.put(r))
		case !slices.ContainsFunc(reports, undecided):
			errs = append(errs, d.End(r))
		}
	}
	return errors.Join(errs...)
}

// restoreGateways claims the gateways again that have ended although this host uses them. That happens
// if this host's ranges were reclaimed while it was away, or if it was restored from an older disk.
// networks has the network ID of each gateway in use.
func (d *Directory) restoreGateways(ctx context.Context, networks map[netip.Prefix]string) error {
	var errs []error
	var taken []netip.Addr
	for gateway, networkID := range networks {
		id := gatewayID(networkID, gateway)
		if d.Get(id).Live() || d.networkRemoved(networkID) {
			continue
		}

		err := d.cfg.Pools.Claim(ctx, id, gateway)
		if errors.Is(err, ipam.ErrConflict) {
			taken = append(taken, gateway.Addr())
		}
		if err == nil {
			err = d.recordGateway(networkID, gateway)
		}
		errs = append(errs, err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.taken = slices.SortedFunc(slices.Values(taken), netip.Addr.Compare)
	return errors.Join(errs...)
}

// gatewayConflicts reports the gateways that restoreGateways could not claim.
func (d *Directory) gatewayConflicts() (list []problem.Problem) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, addr := range d.taken {
		conflict := problem.AddressConflict.NewConflict(addr.String(), "the gateway of this host's virtual machines", "another owner")
		conflict.Remedy = "detach the other owner, or the workloads on this host that have the gateway"
		list = append(list, conflict)
	}
	return list
}

// publishReport writes this host's report if it has changed. moving has the gateways of the movable
// workloads. They delay the confirmation, because the holder may not have their records yet.
func (d *Directory) publishReport(gateways []Record, used []netip.Addr, moving map[netip.Addr]bool) error {
	slices.SortFunc(used, netip.Addr.Compare)
	own := report{Used: slices.Compact(used), Retired: map[string]uint64{}}
	for _, r := range gateways {
		addr := r.Addresses[0].Addr()
		if r.retiring() && !moving[addr] && !slices.Contains(own.Used, addr) {
			own.Retired[r.ID] = r.Term
		}
	}

	key := reportKey + d.cfg.Bus.Self().Name.String()
	encoded, _ := json.Marshal(own) // plain values
	if bytes.Equal(encoded, d.reported) {
		return nil
	}

	// A confirmation must still hold after a restart.
	if err := d.cfg.Store.Flush(); err != nil {
		return err
	}
	if err := d.shared.Set(key, encoded, gossip.WhileMember()); err != nil {
		return err
	}
	d.reported = encoded
	return nil
}

// readReports returns the reports of all hosts that may have a workload, and whether none is missing.
// Those hosts are the members, and the owners of ranges: a host that is offline still owns the
// addresses of its kept workloads.
func (d *Directory) readReports(ring ring) (reports []report, complete bool) {
	hosts := map[peer.Name]bool{}
	for _, member := range d.cfg.Bus.Members() {
		hosts[member.Name] = true
	}
	for _, e := range ring.entries {
		hosts[e.Peer] = true
	}

	for name := range hosts {
		var r report
		encoded, _ := d.shared.Get(reportKey + name.String())
		if json.Unmarshal(encoded, &r) != nil {
			return nil, false
		}
		reports = append(reports, r)
	}
	return reports, true
}

// followReports keeps the second phase short, until ctx is canceled. The first phase waits for holdInterval.
func (d *Directory) followReports(ctx context.Context) {
	for range d.shared.WatchPrefix(ctx, reportKey) {
		if len(d.list(Record.retiring)) > 0 {
			chans.Wake(d.holdDue)
		}
	}
}

// choose counts a request as a user of a gateway, until it calls release. The caller holds d.holding.
func (d *Directory) choose(gateway netip.Prefix) (release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.chosen[&gateway] = gateway.Addr()

	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.chosen, &gateway)
	}
}

func (d *Directory) chosenGateways() []netip.Addr {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.chosen))
}

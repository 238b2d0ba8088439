package declared

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// itemTimeout keeps one item from blocking the other items. It exceeds the longest pause of a
// healthy allocator, which is three minutes.
const itemTimeout = 4 * time.Minute

// A run is one call of Apply.
type run struct {
	*Manager
	saved    backup.Cluster
	assigned map[netip.Addr]purpose // the addresses in saved
	dryRun   bool

	holders  map[netip.Addr]holding     // the addresses that were allocated in the cluster at the start
	ring     []ipam.Entry               // likewise
	networks map[string]network.Network // the usable networks of the backup, by name
	unjoined []string                   // the networks in which the host has not got its saved address
	results  []backup.Result

	unrestricted error // why the host must not get its addresses and routes, or nil

	planned planned
}

// planned holds the items that a dry run would have created so far, because they decide about later
// items. It stays empty in a real run, in which the node has those items.
type planned struct {
	networks []network.Network
	routes   []network.Offer
	subnets  []netip.Prefix // the host would have an address in each, in the default network
}

// Apply implements node.Node.Apply.
func (m *Manager) Apply(ctx context.Context, c backup.Cluster, o backup.Options) ([]backup.Result, error) {
	if err := m.check(c); err != nil {
		return nil, err
	}
	if err := m.awaitCluster(ctx, c, o); err != nil {
		return nil, err
	}
	c, err := m.fitIPv6(c, o.RenumberIPv6)
	if err != nil {
		return nil, err
	}
	part, err := m.choosePart(c, o.Host)
	if err != nil {
		return nil, err
	}

	if err := m.applying.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer m.applying.Release(1)
	defer m.cfg.DNS.Rebind()

	r := &run{Manager: m, saved: c, assigned: addressesIn(c, part), dryRun: o.DryRun, networks: map[string]network.Network{}}
	err = r.apply(ctx, part)
	return r.results, cmp.Or(ctx.Err(), err)
}

// apply applies the shared items, and then a part, which may be nil.
func (r *run) apply(ctx context.Context, part *backup.Host) error {
	// The addresses are protected before a network exists in which any host could allocate them.
	r.survey(ctx)
	if err := r.expectAddresses(ctx, part); err != nil {
		return err
	}
	r.moveHostsAside(ctx)

	for _, n := range r.saved.Networks {
		r.applyNetwork(ctx, n)
	}

	if part != nil {
		return r.applyPart(ctx, *part)
	}
	if len(r.saved.Hosts) > 0 {
		r.report("host "+r.cfg.Router.Self().Nickname, backup.Differs,
			"the backup has no part for this host; choose a part with "+r.cfg.Terms.Of(nodeext.TermBackupHost))
	}
	return nil
}

func (r *run) applyPart(ctx context.Context, part backup.Host) error {
	present, err := r.local()
	if err != nil {
		return err
	}
	if part.Missed != "" {
		r.report("host "+part.String(), backup.Differs, "the export missed this host, so its part is incomplete; also apply an export that has it")
	}

	// A host forwards as soon as it has an address, so its restrictions come first.
	r.applyRestrictions(ctx, part, present)
	for _, e := range part.Exposed {
		r.applyExposure(ctx, e, present.Exposed)
	}
	for _, route := range part.Routes {
		r.applyRoute(ctx, route, present.Routes)
	}

	r.applyNames(ctx, part.Names, present.Names)
	for _, w := range part.Workloads {
		r.applyWorkload(ctx, w, present.Workloads)
	}
	if r.dryRun {
		return nil
	}

	defer r.directory.Spread(ctx) // the records of movable workloads must outlive this host
	return r.stopExpecting()
}

func (r *run) report(item string, outcome backup.Outcome, detail string) {
	r.results = append(r.results, backup.Result{Item: item, Outcome: outcome, Detail: detail})
}

// A creation is the plan for a missing item.
type creation struct {
	item     string
	detail   string // for the result, if the creation succeeds
	obstacle error  // why the creation is bound to fail, or nil
}

// create calls do, unless this is a dry run or there is an obstacle. It records the result, and
// reports whether the item exists now or would exist.
func (r *run) create(ctx context.Context, c creation, do func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(ctx, itemTimeout)
	defer cancel()

	err := cmp.Or(c.obstacle, ctx.Err())
	if err == nil && !r.dryRun {
		err = do(ctx)
	}
	if err != nil {
		r.report(c.item, backup.Failed, err.Error())
		return false
	}

	r.report(c.item, backup.Created, c.detail)
	return true
}

package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// forceLead is the number of terms that a forced move skips. The lost hosts may have moved the workload without
// this host's knowledge, and the forced move must supersede those moves too.
const forceLead = 1_000_000

// forcedTerm returns the term after which a forced move continues. It follows the clock, so that the
// later of two forced moves wins even if its host has missed or forgotten the earlier move.
func forcedTerm(known uint64) uint64 {
	return max(known+forceLead, uint64(max(time.Now().UnixMicro(), 0)))
}

// prepare runs before a request to attach, with the lock of its ID. If the request means a workload on another
// host, prepare gives this host an attachment without an interface, on which the request then builds.
func (v *Moves) prepare(ctx context.Context, want store.Attachment, o Options) (handover, error) {
	att, known := v.m.Get(want.ID)
	if att.Movable() || o.Movable || o.Force || !known && want.Keep {
		if err := v.Directory.WaitSync(ctx); err != nil {
			return handover{}, err
		}
	}
	if err := v.settle(ctx, want.ID); err != nil {
		return handover{}, err
	}
	att, known = v.m.Get(want.ID)
	r := v.Directory.Get(want.ID)
	switch {
	case (o.Incoming || o.Force && !o.Movable) && !r.Live():
		return handover{}, fmt.Errorf("%s is %w as a movable workload; attach it with %s on its host first", want.ID, ErrNotAttached, v.m.cfg.Terms.Of(nodeext.TermMovable))
	case (o.Movable || o.Force) && known && !att.Movable() && r.Live():
		return handover{}, fmt.Errorf("%w: another workload with the ID %s is movable on %s; detach one of them", ErrElsewhere, want.ID, r.Place())
	case o.Incoming && known && !att.Incoming && v.m.machine.Present(att):
		return handover{}, fmt.Errorf("%s cannot be incoming, because it is on this host already", want.ID)
	case att.Incoming && !o.Incoming:
		if err := v.check(ctx, r, want, o); err != nil {
			return handover{}, err
		}
		return handover{}, v.arrive(ctx, att)
	case att.Keep && !v.m.machine.Present(att):
		v.m.claimKept(ctx, att)
		return handover{Answers: v.savedAnswers(want.ID).Valid()}, v.checkVacant(att.ID, att.Addresses)
	case known || !r.Live() || r.TAP != want.TAP && !o.Movable:
		return handover{}, nil
	}
	return v.obtain(ctx, r, want, o)
}

// check returns an error if a request for a workload on another host is bound to fail.
func (v *Moves) check(ctx context.Context, r movable.Record, want store.Attachment, o Options) error {
	if err := v.m.checkIdentity(ctx, r.Identity, want, o); err != nil {
		return err
	}
	if err := v.checkVacant(r.ID, r.Addresses); err != nil {
		return err
	}
	return checkFixed(r.ID, r.Addresses, want.Addresses, o.Subnet)
}

// checkVacant returns an error if another attachment on this host has an address of a workload. Release 0.6 does
// not know that the addresses are reserved, and may have allocated them.
func (v *Moves) checkVacant(id string, addrs []netip.Prefix) error {
	for _, addr := range addrs {
		for _, other := range v.m.WithAddress(addr.Addr()) {
			if other.ID != id {
				return fmt.Errorf("%w: %s has the address %s of %s", ipam.ErrConflict, other.ID, addr.Addr(), id)
			}
		}
	}
	return nil
}

// isOrphaned reports whether a workload's host is unreachable, and its named network is missing.
func (v *Moves) isOrphaned(ctx context.Context, r movable.Record) bool {
	if _, reachable := v.m.cfg.Bus.Member(r.Host); reachable || r.NetworkID == "" {
		return false
	}
	_, err := v.m.Networks.Lookup(ctx, r.NetworkID)
	return errors.Is(err, network.ErrNotFound)
}

// obtain creates the attachment for a workload on another host.
func (v *Moves) obtain(ctx context.Context, r movable.Record, want store.Attachment, o Options) (handover, error) {
	// Only a workload's host can detach it. If both that host and the network are gone, a forced
	// request therefore parks the workload here, although it cannot attach the workload.
	orphaned := o.Force && v.isOrphaned(ctx, r)
	if err := v.check(ctx, r, want, o); err != nil && !orphaned {
		return handover{}, err
	}
	h, unreachable := v.fetch(ctx, r.Host, fetchRequest{ID: r.ID, Take: !o.Incoming})
	r = v.Directory.Get(r.ID)
	terms := v.m.cfg.Terms
	switch {
	case ctx.Err() != nil:
		return h, ctx.Err()
	case !r.Live():
		return h, fmt.Errorf("%s is %w: it has just been detached on %s", r.ID, ErrNotAttached, r.Place())
	case v.Directory.IsHere(r):
	case unreachable != nil && !o.Force:
		return h, fmt.Errorf("%w: %s is on %s, which does not hand it over (%w); start or upgrade its daemon, or use %s if the host is lost",
			ErrElsewhere, r.ID, r.Place(), unreachable, terms.Of(nodeext.TermForce))
	case o.Incoming:
	case !o.Force:
		return h, fmt.Errorf("%w: %s is on %s; park it there with %s, or prepare a live migration with %s",
			ErrElsewhere, r.ID, r.Place(), terms.Of(nodeext.TermPark), terms.Of(nodeext.TermIncoming))
	default:
		r.Born = v.birth(r.ID) // existing incoming devices may hold the lost copy, and must not start another term
		r.Term = forcedTerm(r.Term)
		if err := v.Directory.Assign(r, v.m.cfg.Bus.Self()); err != nil {
			return h, err
		}
	}
	att, err := v.parked(r)
	if err != nil {
		return h, err
	}
	if o.Incoming {
		att.Incoming = true
		att.Health = r.Health // otherwise this host would publish an unhealthy guest as ready
	}
	return h, v.m.Put(att)
}

// checkUnchanged returns an error if a request would change the identity of an incoming workload. The record
// would undo the change.
func checkUnchanged(before, next store.Attachment) error {
	if before.Incoming && !movable.IdentityOf(before).Equal(movable.IdentityOf(next)) {
		return fmt.Errorf("%w: change the names, routes, labels, health and access rules of %s there, or after its arrival", ErrElsewhere, before.ID)
	}
	return nil
}

// birth returns the value of Born for a workload that becomes movable or is taken by force. It is later than the
// value in the known record with the same ID, whatever the clocks say.
func (v *Moves) birth(id string) int64 {
	return max(time.Now().UnixMilli(), v.Directory.Get(id).Born+1)
}

// commit runs after a request has changed an attachment, and publishes the result.
func (v *Moves) commit(ctx context.Context, att store.Attachment) error {
	if !att.Movable() {
		return nil
	}
	if err := v.settle(ctx, att.ID); err != nil {
		return err
	}
	if _, known := v.m.Get(att.ID); !known {
		return fmt.Errorf("%w: %s has just moved to %s", ErrElsewhere, att.ID, v.Directory.Get(att.ID).Place())
	}
	if !att.Incoming {
		v.Directory.Spread(ctx)
	}
	return nil
}

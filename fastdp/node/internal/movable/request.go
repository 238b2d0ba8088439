package movable

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/overweave/overweave/fastdp/node/internal/waits"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/rpc"
)

// A Move is the cluster's part of a request to attach. The zero Move concerns no other host.
//
// [Mover.Plan] only reads. The workload changes hands in [Mover.Take], after the request has passed all
// checks, and [Mover.GiveBack] reverses that.
type Move struct {
	// Source and Arrives are as in workload.Attach.
	Source  *workload.Source
	Arrives bool

	record   Record // as it was when the request was planned
	handover handover
	ask      bool // the workload's host must be asked to hand the workload over
	force    bool // the request continues if that host does not
	taken    bool // that host has handed the workload over
}

// Plan finds out which workload a request means. att is the record that this host has for the ID. Plan
// returns that record as it is after [Mover.Settle].
func (v *Mover) Plan(ctx context.Context, att workload.Record, req workload.Request) (workload.Record, *Move, error) {
	if dependsOnRecords(att, req) {
		if err := v.awaitRecords(ctx, req); err != nil {
			return att, nil, fmt.Errorf("find out whether another host has %s: %w", att.ID, err)
		}
	}

	if att.Movable() && !att.Phase.HasDevice() && !req.Force {
		if err := v.directory.awaitReturn(ctx, att.ID); err != nil {
			return att, nil, fmt.Errorf("find out whether %s has moved while this host was away: %w; use %s if it runs nowhere else",
				att.ID, err, v.cfg.Terms.Of(nodeext.TermForce))
		}
	}

	att, err := v.Settle(ctx, att)
	if err != nil {
		return att, nil, err
	}

	r := v.directory.Get(att.ID)
	if err := v.check(att, r, req); err != nil {
		return att, nil, err
	}

	switch {
	case att.Phase == workload.Incoming && !req.Incoming:
		return att, v.planArrival(ctx, r, req), nil
	case att.Phase.Exists() || !means(req, r):
		return att, &Move{}, nil
	}
	return v.planMove(ctx, att, r, req)
}

// awaitRecords waits until this host knows enough of the cluster's records to plan a request.
func (v *Mover) awaitRecords(ctx context.Context, req workload.Request) error {
	defer waits.Records.Begin(ctx)()

	if v.directory.informed.Load() {
		return v.directory.WaitSync(ctx)
	}

	// A later seed, or a host without a range, cannot tell whether it is the first host or joins a cluster.
	// A request that names no workload must work there before the peers are installed.
	static := v.directory.cfg.Pools.V4 == nil && len(req.Addresses) > 0
	mayBeFirst := static || v.directory.seedRank() >= 0
	namesWorkload := req.IDOrigin == workload.IDRequested || asksToMove(req)
	if mayBeFirst && !namesWorkload {
		return v.directory.WaitSync(ctx)
	}
	return v.directory.WaitKnown(ctx)
}

// asksToMove reports whether a request has an option that concerns other hosts.
func asksToMove(req workload.Request) bool { return req.Movable || req.Force || req.Resume }

// dependsOnRecords reports whether the meaning of a request may depend on the cluster's records.
func dependsOnRecords(att workload.Record, req workload.Request) bool {
	switch {
	case asksToMove(req):
		return true
	case att.Phase.Exists():
		return att.Movable()
	case req.IDOrigin == workload.IDRandom:
		return false
	}
	return !att.IsHost() && (req.Keep || !isGenerated(att.ID))
}

// isGenerated reports whether a container runtime has made up an ID, which no other host can then have.
func isGenerated(id string) bool {
	const containerIDLength = 64

	container, _, _ := strings.Cut(id, "/")
	_, err := hex.DecodeString(container)
	return (len(container) == containerIDLength && err == nil) || overlayip.ParseOwner(id).Kind == overlayip.Sandbox
}

// check returns an error if a request's options for moving do not fit the cluster's record.
func (v *Mover) check(att workload.Record, r Record, req workload.Request) error {
	needsRecord := req.Incoming || (req.Force && !req.Movable)
	if needsRecord && !r.Live() {
		return fmt.Errorf("%s is %w as a movable workload; attach it with %s on its host first",
			att.ID, workload.ErrNotAttached, v.cfg.Terms.Of(nodeext.TermMovable))
	}

	unrelated := att.Phase.Exists() && r.Live() && r.Born != att.Born
	if unrelated && (req.Force || req.Incoming || (req.Movable && !att.Movable())) {
		return fmt.Errorf("%w: another workload with the ID %s is movable on %s; detach one of them", workload.ErrElsewhere, att.ID, r.Place())
	}
	return nil
}

// planArrival plans a request without Incoming for an incoming guest. Hypervisors run their start script
// before they copy the guest's memory, so the request moves the guest only if it cannot be running elsewhere.
func (v *Mover) planArrival(ctx context.Context, r Record, req workload.Request) *Move {
	if req.Force {
		return &Move{Arrives: true, record: r, force: true}
	}

	defer waits.Handover.Begin(ctx)()

	// Without an answer, the guest still moves with its first frame.
	h, err := v.fetch(ctx, r.Host, fetchRequest{ID: r.ID})
	if err != nil || !h.Idle {
		return &Move{}
	}
	return &Move{Arrives: true, record: r, ask: true}
}

// planMove plans a request for a workload on another host.
func (v *Mover) planMove(ctx context.Context, att workload.Record, r Record, req workload.Request) (workload.Record, *Move, error) {
	defer waits.Handover.Begin(ctx)()

	h, unreachable := v.fetchForMove(ctx, r, req)
	r = v.directory.Get(r.ID)

	// Only a workload's host can detach it. If both that host and the network are gone, a forced request
	// therefore parks the workload here, although it cannot attach the workload.
	if req.Force && unreachable != nil && v.isOrphaned(ctx, r) {
		if err := v.directory.Assign(r.forced(v.directory.Birth(r.ID)), v.self()); err != nil {
			return att, nil, err
		}
		r = v.directory.Get(r.ID)
	}

	switch {
	case ctx.Err() != nil:
		return att, nil, ctx.Err()

	case !r.Live():
		return att, nil, fmt.Errorf("%s is %w: it has just been detached on %s", r.ID, workload.ErrNotAttached, r.Place())

	case v.directory.IsHere(r): // for example, the response to an earlier request was lost
		att, err := v.Settle(ctx, att)
		return att, &Move{handover: h}, err

	case unreachable != nil && !req.Force:
		return att, nil, v.unreachableError(r, unreachable)
	}

	source, err := v.source(r)
	move := &Move{Source: &source, record: r, handover: h}
	if !req.Incoming {
		move.ask = unreachable == nil
		move.force = req.Force
	}
	return att, move, err
}

// fetchForMove asks a workload's host for its state. The source of a live migration is running the guest, so
// it is more likely to be busy than lost, and gets more time unless the mesh has no route to it.
func (v *Mover) fetchForMove(ctx context.Context, r Record, req workload.Request) (h handover, err error) {
	fetch := func() (err error) {
		h, err = v.fetch(ctx, r.Host, fetchRequest{ID: r.ID})
		return err
	}

	err = fetch()
	if req.Incoming && !req.Force && errors.Is(err, rpc.ErrNoAnswer) {
		err = v.untilAnswered(ctx, fetch)
	}
	return h, err
}

func (v *Mover) unreachableError(r Record, cause error) error {
	return fmt.Errorf("%w: %s is on %s, which does not hand it over (%w); start or upgrade its daemon, or use %s if the host is lost",
		workload.ErrElsewhere, r.ID, r.Place(), cause, v.cfg.Terms.Of(nodeext.TermForce))
}

// isOrphaned reports whether a workload's host is unreachable, and its named network is missing.
func (v *Mover) isOrphaned(ctx context.Context, r Record) bool {
	_, reachable := v.directory.cfg.Bus.Member(r.Host)
	return !reachable && r.NetworkID != "" && v.cfg.NetworkLost(ctx, r.NetworkID)
}

// CheckUnknown returns an error if a request has taken an ID for a new workload, and the cluster turns out to
// have that ID. Call it after the allocation, which may have waited for this host to reach the cluster.
func (v *Mover) CheckUnknown(ctx context.Context, att workload.Record, a workload.Attach) error {
	if att.Phase.Exists() || a.Source != nil || !dependsOnRecords(att, a.Request) {
		return nil
	}

	defer waits.Records.Begin(ctx)()

	// A host that does not answer may run Weave Net, which has no records.
	var asking sync.WaitGroup
	for _, host := range v.directory.witnesses() {
		asking.Go(func() { _, _ = v.fetch(ctx, host, fetchRequest{ID: att.ID}) })
	}
	asking.Wait()

	r := v.directory.Get(att.ID)
	if means(a.Request, r) {
		// The record may have overtaken the topology. A repeated request would then take the host for lost.
		v.directory.awaitHost(ctx, r.Host)
		return fmt.Errorf("%w: %s has just turned out to be on %s; repeat the request", workload.ErrElsewhere, att.ID, r.Place())
	}
	return ctx.Err()
}

// means reports whether a request for an ID that this host lacks means the workload in a record.
func means(req workload.Request, r Record) bool {
	return r.Live() && (r.TAP == req.TAP || req.Movable)
}

// Take makes this host the host of a workload, if the move requires that. It returns the lifetime that
// the workload's record must get. For a forced move, [Mover.Settle] tells the cluster once that is stored.
func (v *Mover) Take(ctx context.Context, m *Move, lifetime workload.Lifetime) (workload.Lifetime, error) {
	if m.ask {
		err := v.askFor(ctx, m)
		if m.taken || !m.force || ctx.Err() != nil {
			return lifetime, err
		}
	}

	switch {
	case !m.force:
	case m.Arrives:
		_ = v.directory.Assign(m.record, v.self()) // it takes effect even if the disk fails
		v.arrived(m.record.ID, m.record)
	default:
		lifetime.Replaces = lifetime.Born
		lifetime.Born = v.directory.Birth(m.record.ID)
	}
	return lifetime, nil
}

// askFor asks the host of a workload to hand it over.
func (v *Mover) askFor(ctx context.Context, m *Move) error {
	defer waits.Handover.Begin(ctx)()

	h, err := v.fetch(ctx, m.record.Host, fetchRequest{ID: m.record.ID, Take: true, Idle: m.Arrives})
	r := v.directory.Get(m.record.ID)
	m.taken = v.directory.IsHere(r)
	if err == nil {
		m.handover = h
	}

	terms := v.cfg.Terms
	switch {
	case !m.taken && err != nil:
		return v.unreachableError(r, err)

	case !m.taken:
		return fmt.Errorf("%w: %s is on %s; park it there with %s, or prepare a live migration with %s",
			workload.ErrElsewhere, r.ID, r.Place(), terms.Of(nodeext.TermPark), terms.Of(nodeext.TermIncoming))

	case !m.Arrives && (r.Born != m.record.Born || !r.Identity.Equal(m.record.Identity)):
		return fmt.Errorf("%w: %s has just changed on %s; repeat the request", workload.ErrElsewhere, r.ID, m.record.Place())
	}
	return nil
}

// GiveBack reverses Take: it returns the workload to its previous host.
func (v *Mover) GiveBack(ctx context.Context, m *Move) error {
	r := v.directory.Get(m.record.ID)
	if !m.taken || !v.directory.IsHere(r) {
		return nil
	}

	defer v.directory.Spread(ctx)
	return v.directory.Assign(r, gossip.Member{Name: m.record.Host, Nickname: m.record.Nickname})
}

// Publish runs after a request has changed a workload, and tells the cluster about the result. m is nil
// unless the request was to attach.
func (v *Mover) Publish(ctx context.Context, att workload.Record, m *Move) (workload.Record, error) {
	if m != nil {
		v.adopt(att, m.handover)
	}

	// The change is on the disk, so the request has succeeded. Any later call of Settle tries again.
	att, err := v.Settle(ctx, att)
	if err != nil {
		v.cfg.Log.Warn("record of a movable workload not updated", "attachment", att.ID, "err", err)
	}
	if !att.Phase.Exists() {
		return att, fmt.Errorf("%w: %s has just moved to %s", workload.ErrElsewhere, att.ID, v.directory.Get(att.ID).Place())
	}

	if att.Movable() && att.Phase != workload.Incoming {
		v.directory.Spread(ctx)
	}
	v.Watch(att)
	return att, nil
}

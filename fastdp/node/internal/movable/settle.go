package movable

import (
	"context"
	"errors"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/mesh/peer"
)

// An action reconciles a workload with the cluster's record that has its ID.
type action int

const (
	doNothing  action = iota
	doRestore         // the record names this host, which lacks the workload
	doClaim           // the workload comes from a backup that was made before it became movable
	doPublish         // the cluster does not know the workload
	doForce           // the cluster does not know that this host has taken the workload by force
	doExchange        // both agree that the workload is here, and either may have later changes
	doFollow          // the workload is incoming, and is a copy of the record
	doArrive          // the workload is incoming, and the record names this host
	doDepart          // the workload is on another host, or was detached there
	doReport          // two different workloads have the ID, and only a user can choose
)

// decide compares a workload on the host self with the cluster's record. Either may be absent.
//
// A workload loses its place only to a record that knows about it. An ID proves nothing, because hosts
// reuse IDs in partitions, and bring back old records after a long absence.
func decide(att workload.Record, r Record, self peer.Name) action {
	here := r.Live() && !r.isGateway() && r.Host == self
	incoming := att.Phase == workload.Incoming

	switch {
	case !att.Phase.Exists() && here:
		return doRestore
	case !att.Phase.Exists():
		return doNothing
	case !att.Movable() && att.Keep && r.Live() && r.SameInterface(IdentityOf(att)):
		return doClaim
	case !att.Movable():
		return doNothing
	}

	if r.Born == att.Born {
		switch {
		case here && incoming:
			return doArrive
		case here:
			return doExchange
		case r.Live() && incoming:
			return doFollow
		}
		return doDepart
	}

	switch {
	case r.Live() && r.Born == att.Replaces:
		return doForce
	case incoming:
		return doDepart
	case here && r.Born < att.Born:
		return doPublish // this host would know if the older workload still existed
	case r.succeeds(att):
		return doDepart
	case !r.Live():
		return doPublish
	}
	return doReport
}

// Settle brings a workload and the cluster's record with its ID into line. It returns the workload's
// record as it is afterwards, even after an error.
func (v *Mover) Settle(ctx context.Context, att workload.Record) (workload.Record, error) {
	for {
		r := v.directory.Get(att.ID)

		var err error
		switch decide(att, r, v.self().Name) {
		case doNothing, doReport:
			return att, nil
		case doRestore:
			return v.restore(ctx, att, r)
		case doExchange:
			return v.exchange(ctx, att, r)
		case doFollow:
			return v.follow(ctx, att, r.Identity)

		// These actions lead to a further action.
		case doClaim:
			att, err = v.agree(ctx, att, r.Born)
		case doPublish:
			err = v.directory.Assign(r.successor(att), v.self())
		case doForce:
			err = v.directory.Assign(r.forced(att.Born), v.self())
		case doArrive:
			att, err = v.cfg.Workloads.Apply(ctx, att, workload.Arrive{})
		case doDepart:
			att, err = v.depart(ctx, att, r)
		}
		if err != nil {
			return att, err
		}
	}
}

// restore gives this host a workload that belongs here.
func (v *Mover) restore(ctx context.Context, att workload.Record, r Record) (workload.Record, error) {
	source, err := v.source(r)
	if err != nil {
		return att, err
	}

	// The guest may have outlasted the state file, or may have returned to its closed device.
	intent := workload.Restore{Source: source, Device: v.cfg.NewDevice(r.ID)}
	guest := workload.Record{Identity: source.Identity, Device: intent.Device}
	intent.Found = att.Phase == workload.Closed || (r.TAP && v.cfg.Machine.Present(guest))

	return v.cfg.Workloads.Apply(ctx, att, intent)
}

// exchange copies the changes of a workload to the cluster's record, and the changes of that record to
// the workload. The cluster's record is ahead if this host was restored from a backup, or if a change on
// the workload's previous host has arrived late.
func (v *Mover) exchange(ctx context.Context, att workload.Record, r Record) (workload.Record, error) {
	merged := r.WithChanges(att.Base, IdentityOf(att))
	errRevise := v.directory.Revise(r, merged) // it takes effect even if the disk fails

	att, err := v.agree(ctx, att, r.Born)
	if err = errors.Join(errRevise, err); err != nil {
		return att, err
	}
	return v.follow(ctx, att, merged)
}

// agree notes that a workload has no changes left for the cluster's record.
func (v *Mover) agree(ctx context.Context, att workload.Record, born int64) (workload.Record, error) {
	intent := workload.Agree{Born: born, Base: IdentityOf(att).Encode()}
	if att.Born == born && att.Base == intent.Base && att.Replaces == 0 {
		return att, nil
	}
	return v.cfg.Workloads.Apply(ctx, att, intent)
}

// follow gives a workload an identity from the cluster's record.
func (v *Mover) follow(ctx context.Context, att workload.Record, identity Identity) (workload.Record, error) {
	parsed, err := identity.parse(att.ID)
	if err != nil || parsed.Equal(att.Portable()) {
		return att, err
	}

	next := att
	next.Identity = parsed
	return v.cfg.Workloads.Apply(ctx, att, workload.Follow{Identity: parsed, Base: IdentityOf(next).Encode()})
}

// depart takes a workload off this host.
func (v *Mover) depart(ctx context.Context, att workload.Record, r Record) (workload.Record, error) {
	held := att.TAP && att.Phase.HasDevice() && v.cfg.Machine.Held(att.Port)
	left, err := v.cfg.Workloads.Apply(ctx, att, workload.Depart{Held: held})
	if left.Phase.Exists() {
		return left, err
	}

	if att.Phase == workload.Running && r.Live() {
		v.start(func() { v.afterDeparture(att, r.Host) })
	}
	v.cfg.Log.Info("workload removed, because another host has it or has detached it", "attachment", att.ID, "peer", r.Place())

	// The next host still needs the handover. Deleting the record later frees the addresses again.
	if err != nil {
		v.cfg.Log.Warn("departure not completed", "attachment", att.ID, "err", err)
	}
	return left, nil
}

// End ends the cluster's record of a workload that this host has deleted. Deleting an incoming copy
// changes nothing.
func (v *Mover) End(ctx context.Context, att workload.Record) {
	r := v.directory.Get(att.ID)
	if !att.Movable() || r.Born != att.Born || !v.directory.IsHere(r) {
		return
	}

	// The record ends even if the disk fails, and the directory keeps trying both.
	_ = v.directory.End(r)
	_ = v.directory.unhold(ctx, r.Addresses)
}

package movable

import (
	"context"
	"errors"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/peer"
)

// namesLead is the head start that the names of an arriving guest get over the news of its move. The two travel
// on different gossip channels, which are not ordered. Frames follow the guest at once in any case.
const namesLead = 250 * time.Millisecond

// Watch waits in the background for the first frame of a kept guest, which may have been saved on another
// host. It does that once for each device in each run.
func (v *Mover) Watch(att workload.Record) {
	if !att.Keep || !att.TAP || !att.Phase.Forwards() {
		return
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.watched[att.Port] != nil || v.background.Err() != nil {
		return
	}

	ctx, cancel := context.WithCancel(v.background)
	v.watched[att.Port] = cancel
	v.running.Go(func() {
		err := v.awaitGuest(ctx, att)
		if err == nil || ctx.Err() != nil {
			return
		}

		if !errors.Is(err, device.ErrNoDevice) { // otherwise the guest has just been parked
			v.cfg.Log.Warn("guest not announced", "attachment", att.ID, "err", err)
		}
		v.Unwatch(att.Port) // the next sweep tries again
	})
}

// Unwatch reverses Watch for a device that no longer forwards.
func (v *Mover) Unwatch(port string) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if cancel := v.watched[port]; cancel != nil {
		cancel()
	}
	delete(v.watched, port)
}

// awaitGuest waits for a frame from a guest, and then announces the guest and makes this host its host.
func (v *Mover) awaitGuest(ctx context.Context, att workload.Record) error {
	if att.Movable() {
		// The stored record may be outdated. A term that started from it would undo later changes to the lists.
		if err := v.directory.WaitSync(ctx); err != nil {
			return err
		}

		// A host that returns must not attract the traffic of a guest that another host has taken by force.
		if decide(att, v.directory.Get(att.ID), v.self().Name) == doDepart {
			return nil
		}
	}

	guest := v.cfg.Guest(att)
	if err := v.cfg.Guests.AwaitFrame(ctx, guest); err != nil {
		return err
	}

	announced := make(chan error, 1) // the announcement must not wait for the disk
	go func() { announced <- v.cfg.Guests.Announce(ctx, guest) }()

	err := v.cfg.Workloads.Update(ctx, att.ID, func(att workload.Record) error {
		if ctx.Err() != nil { // the device has been replaced
			return nil
		}
		return v.welcome(ctx, att)
	})
	return errors.Join(err, <-announced)
}

// welcome makes this host the host of an incoming guest. It needs no other host, because the guest is running
// here already.
func (v *Mover) welcome(ctx context.Context, att workload.Record) error {
	r := v.directory.Get(att.ID)
	if decide(att, r, v.self().Name) != doFollow {
		return nil
	}

	// The new term reaches the disk no later than the workload's record, so a crash cannot undo the move.
	publish, err := v.directory.stage(r.nextTerm(v.self()))
	if err != nil {
		return err
	}

	// The names are registered here before the previous host learns of the move and withdraws its own.
	att, errNames := v.cfg.Workloads.Apply(ctx, att, workload.Arrive{})
	if len(att.Names) > 0 || att.Service != "" {
		_ = backoff.Sleep(ctx, namesLead)
	}
	_ = publish() // the store keeps trying
	v.arrived(att.ID, r)

	_, err = v.Settle(ctx, att)
	return errors.Join(errNames, err)
}

// arrived completes a migration in the background. previous is the record of the term before.
func (v *Mover) arrived(id string, previous Record) {
	v.cfg.Log.Info("workload arrived", "attachment", id, "peer", previous.Place())
	v.start(func() { v.afterArrival(id, previous.Host) })
}

// afterArrival fetches the answers and connections that a workload has gained during its migration.
func (v *Mover) afterArrival(id string, source peer.Name) {
	var h handover
	err := v.untilAnswered(v.background, func() (err error) {
		h, err = v.fetch(v.background, source, fetchRequest{ID: id})
		return err
	})
	if err != nil {
		v.cfg.Log.Warn("previous host has not handed over the latest connections", "attachment", id, "peer", source, "err", err)
		return
	}

	_ = v.cfg.Workloads.Update(v.background, id, func(att workload.Record) error { // it fails only if the node stops
		v.adopt(att, h)
		return nil
	})
}

// afterDeparture runs when this host has unplugged its copy of a workload. That copy may have attracted the
// workload's traffic, so the new host announces the workload again.
func (v *Mover) afterDeparture(att workload.Record, host peer.Name) {
	errLocal := v.cfg.Guests.AdoptConnections(addrsOf(att.Addresses), nil) // of this host's other workloads
	errRemote := v.askToAnnounce(host, att.ID)

	if err := errors.Join(errLocal, errRemote); err != nil {
		v.cfg.Log.Debug("departure not completed", "attachment", att.ID, "err", err)
	}
}

// askToAnnounce makes the host of a guest announce it again.
func (v *Mover) askToAnnounce(host peer.Name, id string) error {
	return v.untilAnswered(v.background, func() error { return v.cfg.Calls.Call(v.background, host, announceMethod, id, nil) })
}

func (v *Mover) handleAnnounce(ctx context.Context, _ peer.Name, id string) (struct{}, error) {
	return struct{}{}, v.cfg.Workloads.Update(ctx, id, func(att workload.Record) error {
		v.Unwatch(att.Port)
		v.Watch(att)
		return nil
	})
}

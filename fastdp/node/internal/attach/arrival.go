package attach

import (
	"context"
	"errors"
	"net"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/mesh/peer"
)

// watch waits in the background for the first frame of a kept guest, which may have been saved on another host. It
// does that once for each device in each run.
func (v *Moves) watch(att store.Attachment) {
	if !att.Keep || !att.TAP || att.Pending {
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
		if err := v.awaitGuest(ctx, att); err != nil && ctx.Err() == nil {
			v.m.cfg.Log.Warn("guest not announced", "attachment", att.ID, "err", err)
			v.unwatch(att.Port) // the reconciler's next sweep tries again
		}
	})
}

func (v *Moves) unwatch(port string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if cancel := v.watched[port]; cancel != nil {
		cancel()
	}
	delete(v.watched, port)
}

// awaitGuest waits for a frame from a guest, and then announces the guest and makes this host its host.
func (v *Moves) awaitGuest(ctx context.Context, att store.Attachment) error {
	if att.Movable() {
		// The stored record may be outdated. A term that started from it would undo later changes to the lists.
		if err := v.Directory.WaitSync(ctx); err != nil {
			return err
		}
		// A host that returns must not attract the traffic of a guest that another host has taken by force.
		r := v.Directory.Get(att.ID)
		if r.Born != att.Born || !att.Incoming && !v.Directory.IsHere(r) {
			return nil
		}
	}
	mac, _ := net.ParseMAC(att.MAC) // the host has formatted it
	guest := machine.Guest{Port: att.Port, MAC: mac, Addresses: att.Addresses, Network: att.NetworkSubnet(), Gateway: v.sharedGateway(att)}
	if err := v.guests.AwaitFrame(ctx, guest); err != nil {
		return err
	}
	announced := make(chan error, 1) // the announcement must not wait for the disk
	go func() { announced <- v.guests.Announce(ctx, guest) }()
	err := v.m.Update(ctx, att.ID, func(att store.Attachment) error {
		if !att.Incoming || ctx.Err() != nil { // ctx is canceled if the device has been replaced
			return nil
		}
		return v.arrive(ctx, att)
	})
	return errors.Join(err, <-announced)
}

// arrive makes this host the host of an incoming workload, whose lock the caller holds. It needs no other host,
// because the workload is running here already.
func (v *Moves) arrive(ctx context.Context, att store.Attachment) error {
	r := v.Directory.Get(att.ID)
	if r.Live() && r.Born == att.Born && !v.Directory.IsHere(r) {
		v.start(func() { v.afterArrival(att.ID, r.Host) })
		if err := v.Directory.Assign(r, v.m.cfg.Bus.Self()); err != nil {
			return err
		}
		v.m.cfg.Log.Info("workload arrived", "attachment", att.ID, "peer", r.Place())
	}
	return v.settle(ctx, att.ID)
}

// afterArrival fetches the answers and connections that a workload has gained during its migration.
func (v *Moves) afterArrival(id string, source peer.Name) {
	h, err := v.fetch(v.background, source, fetchRequest{ID: id})
	if err != nil {
		v.m.cfg.Log.Warn("previous host has not handed over the latest connections", "attachment", id, "peer", source, "err", err)
		return
	}
	_ = v.m.Update(v.background, id, func(att store.Attachment) error { // it fails only if the node stops
		v.adopt(att, h)
		return nil
	})
}

// afterDeparture runs when this host has unplugged its copy of a workload. That copy may have attracted the
// workload's traffic, so the new host announces the workload again.
func (v *Moves) afterDeparture(att store.Attachment, host peer.Name) {
	errLocal := v.guests.AdoptConnections(addrsOf(att.Addresses), nil) // of this host's other workloads
	errRemote := v.m.calls.Call(v.background, host, announceMethod, att.ID, nil)
	if err := errors.Join(errLocal, errRemote); err != nil {
		v.m.cfg.Log.Debug("departure not completed", "attachment", att.ID, "err", err)
	}
}

func (v *Moves) handleAnnounce(ctx context.Context, _ peer.Name, id string) (struct{}, error) {
	return struct{}{}, v.m.Update(ctx, id, func(att store.Attachment) error {
		if v.m.machine.Present(att) {
			v.unwatch(att.Port)
			v.watch(att)
		}
		return nil
	})
}

package attach

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
)

// Moves keeps the attachments of movable workloads in line with the cluster's records.
//
// The record decides which host has a workload. On that host, the attachment and the record exchange their
// changes. An incoming attachment is a copy of the record instead. Any other attachment is removed.
type Moves struct {
	Directory *movable.Directory

	m                *Manager
	guests           machine.Guests
	noSharedGateways error // why the host cannot have any, or nil; constant after New
	gatewaysMu       sync.Mutex

	background context.Context // of the goroutines that outlive a request
	stop       context.CancelFunc
	running    sync.WaitGroup

	mu      sync.Mutex
	watched map[string]context.CancelFunc // by port; see watch
	answers map[string]*rules.Answers     // of the kept workloads that have lost their interface, by ID
}

func newMoves(m *Manager) (v *Moves, err error) {
	c := m.cfg
	v = &Moves{m: m, guests: c.Machine.OpenGuests(c.Host), watched: map[string]context.CancelFunc{}, answers: map[string]*rules.Answers{}}
	v.background, v.stop = context.WithCancel(context.Background())
	v.Directory, err = movable.Open(movable.Config{
		Bus: c.Bus, Store: c.Store, Pools: c.Pools, Networks: c.Networks, Expected: c.Strays.Addrs, Changed: m.reconciler.mark, Log: c.Log,
	})
	return v, err
}

// start runs f in the background, unless the node has stopped.
func (v *Moves) start(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.background.Err() == nil {
		v.running.Go(f)
	}
}

func (v *Moves) close() {
	v.mu.Lock()
	v.stop()
	v.mu.Unlock()
	v.running.Wait()
}

// settle brings the attachment and the record with an ID into line. The caller holds the lock of the ID.
func (v *Moves) settle(ctx context.Context, id string) error {
	att, known := v.m.Get(id)
	r := v.Directory.Get(id)
	sameWorkload := r.Live() && r.Born == att.Born
	switch {
	case !known && v.Directory.IsHere(r):
		return v.restore(ctx, r)
	case predates(att, r):
		att.Born = r.Born
		v.m.PutSoon(agreed(att))
		return v.settle(ctx, id)
	case !att.Movable():
		return nil
	case !r.Live() && r.Born < att.Born && !att.Incoming: // the cluster does not know the workload yet
		first := movable.Record{ID: id, Born: att.Born, Term: r.Term, Since: att.Born, Identity: movable.IdentityOf(att)}
		v.m.PutSoon(agreed(att))
		return v.Directory.Assign(first, v.m.cfg.Bus.Self())
	case sameWorkload && att.Incoming && v.m.machine.Present(att):
		return v.follow(ctx, att, r)
	case sameWorkload && !att.Incoming && v.Directory.IsHere(r):
		return v.exchange(ctx, att, r)
	}
	if err := v.depart(ctx, att, r); err != nil {
		return err
	}
	return v.settle(ctx, id) // the record may have to be restored
}

// restore creates the attachment of a workload that belongs on this host. The workload is parked,
// unless its guest has outlasted the state file.
func (v *Moves) restore(ctx context.Context, r movable.Record) error {
	att, err := v.parked(r)
	if err != nil {
		return err
	}
	if !slices.Contains(v.m.cfg.Strays.Ports, att.Port) {
		return v.m.Put(att)
	}

	_, err = v.m.change(ctx, store.Attachment{ID: r.ID}, false, func(c *change) error { return c.apply(ctx, att, nil) })
	return err
}

// parked returns an attachment without an interface for a record.
func (v *Moves) parked(r movable.Record) (store.Attachment, error) {
	att, err := r.ApplyTo(store.Attachment{
		ID: r.ID, Port: hostnet.PortName(v.m.cfg.Bridge, r.ID), Kept: store.Kept{Keep: true, Born: r.Born},
	})
	att.Health = nodeext.Exited
	return agreed(att), err
}

// follow applies a record to an incoming attachment.
func (v *Moves) follow(ctx context.Context, att store.Attachment, r movable.Record) error {
	next, err := r.ApplyTo(att)
	if err != nil {
		return err
	}
	next.Incoming = !v.Directory.IsHere(r)
	if next.Incoming && r.Identity.Equal(movable.IdentityOf(att)) {
		return nil
	}
	_, err = v.m.change(ctx, att, true, func(c *change) error { return c.apply(ctx, agreed(next), nil) })
	return err
}

// depart removes the attachment of a workload that is on another host, or that was detached there.
func (v *Moves) depart(ctx context.Context, att store.Attachment, r movable.Record) error {
	wasRunning := !att.Incoming && v.m.machine.Present(att)
	if err := v.m.disconnect(ctx, att); err != nil {
		return err
	}
	if wasRunning && r.Live() {
		v.start(func() { v.afterDeparture(att, r.Host) })
	}
	if err := v.Directory.Release(ctx, att.ID); err != nil {
		return err
	}
	v.m.cfg.Log.Info("workload removed, because another host has it or has detached it", "attachment", att.ID, "peer", r.Place())
	defer v.m.cfg.Hooks.Readdressed()
	return v.m.Delete(att.ID)
}

// end ends the record of a workload that is being detached. Detaching an incoming copy changes nothing.
func (v *Moves) end(ctx context.Context, att store.Attachment) error {
	if !att.Movable() {
		return nil
	}
	var err error
	if r := v.Directory.Get(att.ID); v.Directory.IsHere(r) && r.Born == att.Born {
		err = v.Directory.End(r)
	}
	return errors.Join(err, v.Directory.Release(ctx, att.ID))
}

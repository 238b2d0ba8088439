package driver

import (
	"context"
	"time"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// Every fullSweepEvery-th sweep is a full sweep, which also compares the actions of flows.
const fullSweepEvery = 12

// revalidator keeps the kernel's flows in line with the translator's results. It never flushes the
// flow table, so correct flows keep forwarding and keep their statistics. It is not safe for
// concurrent use.
type revalidator struct {
	*state
	datapath *kernel
	writer   *writer
}

func newRevalidator(s *state, k *kernel) *revalidator {
	return &revalidator{state: s, datapath: k, writer: newWriter(s, k.conn, k.index)}
}

// handleChanges revalidates the flows that the queued changes affect.
func (r *revalidator) handleChanges(ctx context.Context) (err error) {
	macs, all := r.changes.take()
	defer func() {
		if err != nil { // some flows may not have been updated
			r.Changed(vswitch.Change{})
		}
	}()
	var keys []translate.FlowKey
	if all {
		keys = r.flows.Keys()
	} else {
		for m := range macs {
			keys = append(keys, r.flows.KeysOf(m)...)
		}
	}
	now := time.Now()
	for _, k := range keys {
		r.revalidate(k, now)
		if err := r.writer.flushFull(ctx); err != nil {
			return err
		}
	}
	if all {
		r.installReflectors(now)
	}
	return r.writer.flush(ctx)
}

// revalidate translates a flow again, and updates the kernel if the result has changed.
func (r *revalidator) revalidate(k translate.FlowKey, now time.Time) {
	if r.awaitsMesh(k, now) {
		r.writer.updateReport(k)
		return
	}

	result := r.translator.Translate(k)
	result.Actions = r.claimUserPort(k, result.Actions, now)
	if r.hidesSource(k, result) {
		result = translate.Result{Stale: true}
	}

	switch rev := r.flows.Revise(k, result, now, r.translator); rev.Outcome {
	case flowtable.Keep:
		r.writer.updateReport(k)
	case flowtable.Remove:
		r.count.flowsRemoved.Add(1)
		r.writer.remove(k)
	case flowtable.Replace:
		r.count.flowsReplaced.Add(1)
		r.writer.replace(k, rev.UFID, rev.Actions)
		r.translator.NoteMove(k, rev.Actions)
	}
}

// removeExpired removes the transient flows and the claims of the user port that have expired.
func (r *revalidator) removeExpired(ctx context.Context) error {
	expired := r.floods().Expire(time.Now())
	if expired {
		r.Changed(vswitch.Change{}) // flows can return from upcalls to the user port
	}

	for _, k := range r.flows.Expired(time.Now()) {
		r.writer.remove(k)
	}
	return r.writer.flush(ctx)
}

// sweep compares all flows in the kernel with the flow table. It learns from their statistics which
// MAC addresses are active, removes idle flows, and repairs flows that another program has changed.
func (r *revalidator) sweep(ctx context.Context) error {
	now, number := time.Now(), r.sweeps.Add(1)
	full := number%fullSweepEvery == 0 || r.resync.Swap(false)
	for f, err := range r.datapath.conn.Flows(ctx, r.datapath.index, odp.DumpOptions{OmitKey: !full, OmitMask: !full, OmitActions: !full}) {
		if err != nil && f.UFID == "" {
			return err
		}
		k, known := r.flows.Lookup(f.UFID)
		if !known {
			r.writer.deleteFlow(f)
			continue
		}
		if full && r.flows.Forwards(k) {
			f = r.datapath.withActions(ctx, f)
		}
		r.sweepOne(k, f, number, full, now)
		if err := r.writer.flushFull(ctx); err != nil {
			return err
		}
	}
	r.sweepTable(number, now)
	r.sweepFDB(now)
	r.floods().Prune(func(group overlay.MAC) bool { return len(r.flows.KeysOf(group)) > 0 })
	r.installReflectors(now)
	return r.writer.flush(ctx)
}

// sweepOne processes one dumped flow: it accounts for new traffic and, in a full sweep, repairs the
// actions.
func (r *revalidator) sweepOne(k translate.FlowKey, f odp.Flow, number uint64, full bool, now time.Time) {
	var packets, bytes uint64
	var actions []translate.Action
	differs := false
	r.flows.Update(k, func(e *flowtable.Entry) {
		e.Seen, actions = number, e.Actions
		if f.Stats.Packets >= e.Packets {
			packets, bytes = f.Stats.Packets-e.Packets, f.Stats.Bytes-e.Bytes
		}
		e.Packets, e.Bytes = f.Stats.Packets, f.Stats.Bytes
		if packets > 0 {
			e.Used = now
		}
		e.Recent = packets
		if full {
			has, ours := translate.ParseActions(f.Actions)
			differs = !ours || !translate.SameActions(has, e.Actions)
		}
	})
	if differs {
		r.count.repairs.Add(1)
		r.writer.replace(k, f.UFID, actions)
	}
	r.writer.updateReport(k)
	if packets == 0 || k.Reflects() {
		return
	}
	if k.Outer.Src.IsValid() && len(actions) > 0 {
		r.keeper.Heard(k.Outer.Src)
	}
	r.translator.Account(k, actions, packets, bytes)
	if k.Kind.MatchesSource() && translate.IsUnicast(k.MAC) && len(actions) > 0 && !(r.translator.SourceIsCurrent(k) && r.learn(k, now)) {
		r.Changed(vswitch.Change{Station: k.MAC})
	}
}

// sweepTable removes flows that are idle or missing in the kernel, and revalidates those that differ from their translation.
func (r *revalidator) sweepTable(number uint64, now time.Time) {
	var idle, again, missing []translate.FlowKey
	r.flows.Each(func(k translate.FlowKey, e *flowtable.Entry) {
		switch {
		case now.Sub(e.Used) >= r.cfg.Idle && !e.Keeps && !e.Adopted && !r.translator.Pins(k.MAC):
			idle = append(idle, k)
		case e.Seen < number-1: // missing twice, since a dump may skip a flow that is being changed
			missing = append(missing, k)
		case e.Keeps || e.Adopted:
			again = append(again, k)
		}
	})
	for _, k := range append(idle, r.flows.OverQuota(r.cfg.MaxFlows)...) {
		r.count.flowsIdle.Add(1)
		r.writer.remove(k)
	}
	for _, k := range missing {
		r.count.repairs.Add(1)
		r.writer.remove(k) // the next upcall installs it again
	}
	for _, k := range again {
		r.revalidate(k, now)
	}
}

// sweepFDB ages out idle MAC addresses, and evicts addresses from ports that are close to their quota.
func (r *revalidator) sweepFDB(now time.Time) {
	fdb := &r.translator.FDB
	gone := fdb.RemoveIf(func(m overlay.MAC, s translate.Station) bool {
		return now.Sub(s.Seen) >= vswitch.MACAge && !r.translator.Pins(m)
	})
	for _, m := range append(gone, fdb.MakeRoom()...) {
		r.Changed(vswitch.Change{Station: m})
	}
}

package network

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam/network/internal/standby"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// failover watches the active gateways for which this peer is a standby, and takes over when they fail.
type failover struct {
	cluster  *cluster
	gateways *gateways
	probe    func(peer.Name) bool // Config.Probe
	created  time.Time
}

// run does this peer's part in choosing the active gateways, until ctx is done. It runs standBy for
// each peer that is active for a route which this peer offers too.
func (f *failover) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	watching := map[peer.Name]context.CancelFunc{}
	for f.cluster.waitSync(ctx) == nil {
		active := f.gateways.claimRoutes(0)
		for name, stop := range watching {
			if !active[name] {
				stop()
				delete(watching, name)
			}
		}
		for name := range active {
			if watching[name] == nil {
				ctx, stop := context.WithCancel(ctx)
				watching[name] = stop
				wg.Go(func() { f.standBy(ctx, name) })
			}
		}
		select {
		case <-f.gateways.updated:
		case <-ctx.Done():
			return
		}
	}
}

// witnesses returns a few random peers that have a Registry, other than this peer and the gateway. It
// avoids leaves, which respond slowly and may have failed unnoticed.
func (f *failover) witnesses(gateway peer.Name) (list []peer.Name) {
	members := slices.Clone(f.cluster.bus.Members())
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })

	for _, m := range leavesLast(members) {
		name := m.Name
		if name == gateway || name == f.cluster.self() || len(list) == standby.MaxWitnesses {
			continue
		}
		if f.cluster.hasRecord(name) {
			list = append(list, name)
		}
	}
	return list
}

// A watch drives the state machine for one active gateway. Package standby has all rules and times.
type watch struct {
	*failover
	gateway peer.Name
	machine *standby.Machine

	state   presence.State  // at the last reading
	changed <-chan struct{} // closed when that reading may be outdated
	calls   sync.WaitGroup
}

// standBy takes over the routes of an active gateway when that gateway fails. It returns when ctx is done.
func (f *failover) standBy(ctx context.Context, gateway peer.Name) {
	w := &watch{failover: f, gateway: gateway, machine: standby.New(f.created, time.Now())}
	defer w.calls.Wait()
	w.followPresence()

	timer := time.NewTimer(0)
	defer timer.Stop()

	var current round
	for ctx.Err() == nil {
		switch action, wakeAt := w.machine.Next(time.Now()); action {
		case standby.Probe:
			direct := w.reachesDirectly()
			w.machine.Probed(w.read(), direct, time.Now())
		case standby.BeginRound:
			current = w.beginRound(ctx)
		case standby.CallGateway:
			w.ping(current, gateway)
		case standby.EndRound:
			w.endRound(current)
			current = round{}
		case standby.TakeOver:
			f.gateways.claimRoutes(gateway)
		case standby.Wait:
			timer.Reset(time.Until(wakeAt))
			select {
			case <-timer.C:
			case <-w.changed:
				w.followPresence()
			case r := <-current.responses:
				w.machine.Responded(r)
			case <-ctx.Done():
			}
		}
	}
}

// followPresence tells the machine if the state of the gateway has changed, and subscribes to the next change.
func (w *watch) followPresence() {
	w.changed = w.cluster.presence.Changed()

	before := w.state
	if w.read().Presence.State != before {
		w.machine.PresenceChanged()
	}
}

// read returns what the mesh knows about the gateway now. Each probe reads it too, because a large cluster
// announces changes only after a pause.
func (w *watch) read() standby.Gateway {
	g := standby.Gateway{Presence: w.cluster.presence.Of(w.gateway)}
	if member, ok := w.cluster.bus.Member(w.gateway); ok {
		g.Member = member
	}

	w.state = g.Presence.State
	return g
}

func (w *watch) reachesDirectly() bool { return w.probe != nil && w.probe(w.gateway) }

// A round holds the calls of one round, so that a late response cannot count for the next round.
type round struct {
	ctx       context.Context
	cancel    context.CancelFunc
	responses chan standby.Response // has room for all calls
}

func (w *watch) beginRound(ctx context.Context) (r round) {
	witnesses := w.witnesses(w.gateway)
	w.machine.RoundBegan(w.read(), len(witnesses), time.Now())

	r.ctx, r.cancel = context.WithCancel(ctx)
	r.responses = make(chan standby.Response, len(witnesses)+standby.GatewayCalls)
	for _, name := range witnesses {
		w.ping(r, name)
	}
	return r
}

// ping calls a peer in the background.
func (w *watch) ping(r round, name peer.Name) {
	w.calls.Go(func() {
		ctx, cancel := context.WithTimeout(r.ctx, standby.CallTimeout)
		defer cancel()

		err := w.cluster.calls.Call(ctx, name, "ping", struct{}{}, new(struct{}))
		r.responses <- standby.Response{Witness: name != w.gateway, OK: err == nil}
	})
}

func (w *watch) endRound(r round) {
	defer r.cancel()

	// Ended is read before the member, because it turns false when the member changes.
	var e standby.Evidence
	e.Ended = w.cluster.isRestarting(w.gateway)
	e.Stopping = w.cluster.isRestarting(w.cluster.self())
	e.Direct = w.reachesDirectly()
	e.Gateway = w.read()
	e.Returning = w.gateways.roster.get(w.gateway).returning

	for len(r.responses) > 0 {
		w.machine.Responded(<-r.responses)
	}
	w.machine.RoundEnded(e, time.Now())
}

func handlePing(context.Context, peer.Name, struct{}) (struct{}, error) { return struct{}{}, nil }

package network

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

const (
	// probeInterval is how often a standby gateway calls Config.Probe. It adds to the time of a failover.
	probeInterval = 25 * time.Millisecond
	// confirmTime is how long the active gateway has to respond via other peers after the direct path to it
	// has failed. Detecting that failure takes up to 0.65 s, and a failover should take less than a second.
	confirmTime = 150 * time.Millisecond
	// restartGrace is how long a standby waits for a gateway whose daemon has closed its connections, unless
	// its host keeps answering. A takeover breaks masqueraded connections, whereas they survive a
	// restart of the daemon.
	restartGrace = 2 * time.Second
	// maxWitnesses is the number of other peers that a standby calls to rule out that it is cut off itself.
	maxWitnesses = 3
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

// standBy takes over the routes of an active gateway when that gateway fails. It returns when ctx is done.
//
// The gateway becomes Suspect only when no relay has a path to it either, which can take seconds.
// standBy therefore also reacts to the loss of the direct path, and then checks whether only that path has failed.
func (f *failover) standBy(ctx context.Context, gateway peer.Name) {
	w := &watch{failover: f, gateway: gateway, needsWitness: true, notBefore: f.created.Add(startGrace)}
	for backoff.Sleep(ctx, probeInterval) == nil {
		if !w.seemsWell() && w.hasFailed(ctx) {
			f.gateways.claimRoutes(gateway)
		}
	}
}

// A watch is what a standby has observed of one active gateway.
type watch struct {
	*failover
	gateway peer.Name

	direct       bool      // the direct path worked at the last probe
	needsWitness bool      // another peer must respond before a takeover
	lastSeen     time.Time // the last sign of the gateway's daemon
	notBefore    time.Time // the earliest time for a takeover
}

// seemsWell probes the gateway. It returns false if the gateway is suspect, or its direct path has just failed.
func (w *watch) seemsWell() bool {
	wasDirect := w.direct
	w.direct = w.reachesDirectly(w.gateway)

	if w.cluster.responds(w.gateway) && (w.direct || !wasDirect) {
		if w.direct {
			w.notBefore = time.Time{}
			w.needsWitness = false
		}
		w.lastSeen = time.Now()
		return true
	}

	if w.direct && !wasDirect {
		w.noteReturn()
	}
	return false
}

// noteReturn starts the grace again when the direct path is back. The path to a restarted daemon works before
// the routes include that daemon.
func (w *watch) noteReturn() {
	w.direct = true
	w.lastSeen = time.Now()
	w.notBefore = w.lastSeen.Add(restartGrace)
}

// hasFailed calls the gateway, and reports whether this peer should take over now.
func (w *watch) hasFailed(ctx context.Context) bool {
	// Only a cluster of two peers does without a witness. That is decided when the direct path fails, because
	// an isolated peer soon has no other members either.
	witnesses := w.witnesses(w.gateway)
	w.needsWitness = w.needsWitness || len(witnesses) > 0

	// A detached gateway was reached through a third peer. This peer may be the one that has lost the mesh.
	before := w.cluster.presence.Of(w.gateway)
	w.needsWitness = w.needsWitness || before.State == presence.Detached

	instance, _ := w.cluster.bus.Member(w.gateway)
	alive, connected := w.confirm(ctx, w.gateway, witnesses)

	// The grace lasts until the direct path is back, because a relay does not report another stop.
	if w.isRestarting(instance) && time.Since(w.lastSeen) < restartGrace {
		w.notBefore = w.lastSeen.Add(restartGrace)
	}

	switch {
	case alive || ctx.Err() != nil:
	case w.cluster.isRestarting(w.cluster.self()): // this peer is about to stop
	case w.reachesDirectly(w.gateway) && (!w.direct || w.cluster.responds(w.gateway)):
		// The gateway returned during the calls, but could not respond yet.
		w.noteReturn()
	case before.OutlivesDaemon() || w.cluster.presence.Of(w.gateway).OutlivesDaemon():
	case w.gateways.roster.get(w.gateway).returning:
	case w.needsWitness && !connected:
		// When the network is back, the gateway may be the last to respond.
		w.notBefore = time.Now().Add(startGrace)
	default:
		return time.Now().After(w.notBefore)
	}
	return false
}

// isRestarting reports whether the gateway's daemon has ended, or is no longer the given instance. A daemon can
// restart within confirmTime. It is then a member again, although it has missed the calls.
func (w *watch) isRestarting(instance gossip.Member) bool {
	ended := w.cluster.isRestarting(w.gateway) // asked first, because it turns false when the member changes
	current, isMember := w.cluster.bus.Member(w.gateway)
	return ended || !isMember || current != instance
}

func (f *failover) reachesDirectly(gateway peer.Name) bool { return f.probe != nil && f.probe(gateway) }

// witnesses returns a few random peers that have a Registry, other than this peer and the gateway. It
// avoids leaves, which respond slowly and may have failed unnoticed.
func (f *failover) witnesses(gateway peer.Name) (list []peer.Name) {
	members := slices.Clone(f.cluster.bus.Members())
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })

	for _, m := range leavesLast(members) {
		name := m.Name
		if name == gateway || name == f.cluster.self() || len(list) == maxWitnesses {
			continue
		}
		if f.cluster.hasRecord(name) {
			list = append(list, name)
		}
	}
	return list
}

// confirm reports whether the gateway responds, and whether any witness does. It takes confirmTime, or up to
// a second if the witnesses are far away.
func (f *failover) confirm(ctx context.Context, gateway peer.Name, witnesses []peer.Name) (alive, connected bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	ping := func(name peer.Name) bool {
		return f.cluster.calls.Call(ctx, name, "ping", struct{}{}, new(struct{})) == nil
	}
	responses := make(chan bool, len(witnesses))
	for _, name := range witnesses {
		wg.Go(func() { responses <- ping(name) })
	}
	// The first call may still take the connection that has just failed, before the mesh has found a detour.
	const attempts = 3
	var responded atomic.Bool
	for range attempts {
		wg.Go(func() { responded.CompareAndSwap(false, ping(gateway)) })
		_ = backoff.Sleep(ctx, confirmTime/attempts) // the caller checks its context
	}
	for range witnesses {
		connected = connected || <-responses
	}
	return responded.Load(), connected
}

func handlePing(context.Context, peer.Name, struct{}) (struct{}, error) { return struct{}{}, nil }

package network

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	// probeInterval is how often a standby gateway calls Config.Probe. It adds to the time of a failover.
	probeInterval = 25 * time.Millisecond
	// confirmTime is how long the active gateway has to respond via other peers after the direct path to it
	// has failed. Detecting that failure takes up to 0.65 s, and a failover should take less than a second.
	confirmTime = 150 * time.Millisecond
	// restartGrace is how long a standby waits for a gateway whose daemon has closed its connections. A
	// takeover breaks masqueraded connections, whereas they survive a restart of the daemon.
	restartGrace = 2 * time.Second
	// maxWitnesses is the number of other peers that a standby calls to rule out that it is cut off itself.
	maxWitnesses = 3
)

// followGateways does this peer's part in choosing the active gateways, until ctx is done. It runs standBy for
// each peer that is active for a route which this peer offers too.
func (r *Registry) followGateways(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	watching := map[peer.Name]context.CancelFunc{}
	for r.WaitSync(ctx) == nil {
		active := r.claimRoutes(0)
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
				wg.Go(func() { r.standBy(ctx, name) })
			}
		}
		select {
		case <-r.offersChanged:
		case <-ctx.Done():
			return
		}
	}
}

// claimRoutes raises this peer's term for the routes for which it has become the active gateway, and for
// the routes of a failed peer, unless failed is 0. It returns the active gateways of this peer's other routes.
func (r *Registry) claimRoutes(failed peer.Name) (active map[peer.Name]bool) {
	r.mu.Lock()
	active = map[peer.Name]bool{}
	self, all, records := r.cfg.Bus.Self().Name, r.candidates(), slices.Clone(r.own.Routes)
	for i, o := range records {
		list := all[o.key()]
		if !slices.ContainsFunc(list, func(c candidate) bool { return c.Peer == self && c.offered }) {
			continue
		}
		first := list[slices.IndexFunc(list, func(c candidate) bool { return c.offered })].Peer
		switch {
		case first != self && first != failed:
			active[first] = true
		case list[0].Peer != self || o.Term == 0:
			records[i].Term = list[0].term + 1
			r.cfg.Log.Info("this host is now the active gateway", "route", o.Prefix)
		}
	}
	changed := !slices.Equal(records, r.own.Routes)
	if changed {
		r.setOwnRoutes(records)
	}
	r.mu.Unlock()
	if changed {
		r.updateRoutes()
		_ = r.learn(news{}) // a crash must not lower the term; maintainServices retries, and logs the error
	}
	return active
}

// standBy takes over the routes of an active gateway when that gateway fails. It returns when ctx is done.
//
// Config.Suspect alone would take seconds, because it waits until no relay has a path to the gateway either.
// standBy therefore also reacts to the loss of the direct path, and then checks whether only that path has failed.
func (r *Registry) standBy(ctx context.Context, gateway peer.Name) {
	direct, needsWitness := false, true
	var lastSeen time.Time
	notBefore := r.created.Add(startGrace)
	for backoff.Sleep(ctx, probeInterval) == nil {
		wasDirect := direct
		direct = r.cfg.Probe != nil && r.cfg.Probe(gateway)
		if r.isMember(gateway) && !r.suspect(gateway) && (direct || !wasDirect) {
			if direct {
				notBefore, needsWitness = time.Time{}, false
			}
			lastSeen = time.Now()
			continue
		}
		// Only a cluster of two peers does without a witness. That is decided when the direct path fails, because
		// an isolated peer soon has no other members either.
		witnesses := r.witnesses(gateway)
		needsWitness = needsWitness || len(witnesses) > 0
		alive, connected := r.confirm(ctx, gateway, witnesses)
		switch {
		case alive || ctx.Err() != nil:
		case needsWitness && !connected:
			notBefore = time.Now().Add(startGrace) // when the network is back, the gateway may be the last to respond
		case !r.isMember(gateway) && time.Since(lastSeen) < restartGrace:
			notBefore = lastSeen.Add(restartGrace)
		case time.Now().After(notBefore):
			r.claimRoutes(gateway)
		}
	}
}

func (r *Registry) isMember(name peer.Name) bool {
	_, member := r.cfg.Bus.Member(name)
	return member
}

// witnesses returns a few random peers that have a Registry, other than this peer and the gateway.
func (r *Registry) witnesses(gateway peer.Name) (list []peer.Name) {
	members := r.cfg.Bus.Members()
	for _, i := range rand.Perm(len(members)) {
		name := members[i].Name
		if name == gateway || name == r.cfg.Bus.Self().Name || len(list) == maxWitnesses {
			continue
		}
		if r.hasRecord(name) {
			list = append(list, name)
		}
	}
	return list
}

// confirm reports whether the gateway responds, and whether any witness does. It takes confirmTime, or up to
// a second if the witnesses are far away.
func (r *Registry) confirm(ctx context.Context, gateway peer.Name, witnesses []peer.Name) (alive, connected bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	ping := func(name peer.Name) bool {
		err := r.calls.Call(ctx, name, "ping", struct{}{}, new(struct{}))
		return err == nil || errors.Is(err, rpc.ErrUnknownMethod) // from an earlier release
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

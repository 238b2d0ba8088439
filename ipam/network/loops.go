package network

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// This file has the loops of Run that pass changes from one part of a Registry to another.

const (
	// maintainInterval also limits how often expiry times are written to the store.
	maintainInterval = 10 * time.Second
	// rosterPause is the minimum time between two writes for the records of other peers. A large state has
	// a longer pause, which limits those writes to rosterRate bytes per second.
	rosterPause = 250 * time.Millisecond
	rosterRate  = 64 << 10
	// After an update of the services, further changes wait a few times as long as that update took.
	// Config.OnServices may visit every container, so the changes of a burst should share its calls.
	// The pause stays far below the second for which a stopping backend still accepts connections.
	updatePauseFactor = 4
	maxUpdatePause    = 100 * time.Millisecond
)

// replicate passes the changes of the map to the roster and the catalog until ctx is done.
func (r *Registry) replicate(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	r.catalog.reportMembers() // the stored state may not say which networks are used
	peers := newKeySet()
	wg.Go(func() { r.watch(ctx, peers) })
	wg.Go(func() { r.followPeers(ctx, peers) })
	limited, cancel := context.WithTimeout(ctx, syncTimeout)
	err := r.cluster.records.WaitSyncReachable(limited) // the stored state has to do if no other peer has a Registry
	cancel()
	if errors.Is(err, gossip.ErrStopped) {
		r.cluster.unsynced = err
	}

	// The watcher may not have reached the records of the peers yet, and without them a caller could
	// allocate a second address for an existing service.
	for name := range r.cluster.registries {
		r.services.noteBackends(r.roster.refresh(name, nil))
	}
	r.replicator.start(ctx)
	r.history.noteAbsences(r.history.ipam.Ring())
	close(r.cluster.synced)
	if r.replicator.isDownloading() {
		wg.Go(func() { _ = r.replicator.awaitDownload(ctx) }) // the roster waits for its end
	}
	wg.Go(func() { r.forget(ctx) })
	r.replicator.run(ctx)
}

// watch sorts the changes of the map until ctx is done. It adds the changed keys of the
// peers' records to peers.
func (r *Registry) watch(ctx context.Context, peers *keySet) {
	for e := range r.cluster.records.Watch(ctx) {
		_, isNetwork := networkID(e.Key)
		switch {
		case isNetwork:
			r.replicator.changed.add(e.Key)
		case e.Key == gatewayKey+r.cluster.self().String():
			r.own.dropOldGateway()
		case strings.HasPrefix(e.Key, gatewayKey):
			r.roster.noteGateway(e)
		case r.own.isOutdated(e.Key):
			r.cluster.erase(e.Key)
		case strings.HasPrefix(e.Key, peerKey):
			peers.add(e.Key)
		}
	}
}

// followPeers reads the keys in changed until ctx is done.
func (r *Registry) followPeers(ctx context.Context, changed *keySet) {
	for {
		select {
		case <-changed.wake:
		case <-ctx.Done():
			return
		}

		byPeer := map[peer.Name][]string{}
		for _, key := range changed.take() {
			text, _, _ := strings.Cut(strings.TrimPrefix(key, peerKey), "/")
			if name, err := peer.Parse(text); err == nil {
				byPeer[name] = append(byPeer[name], key)
			}
		}

		departed := false
		for name, keys := range byPeer {
			r.services.noteBackends(r.roster.refresh(name, keys))

			recordChanged := keys[0] == peerKey+name.String() // the keys are sorted
			departed = departed || (recordChanged && !r.cluster.hasRecord(name))
		}

		if departed {
			r.history.noteAbsences(r.history.ipam.Ring())
		}
	}
}

// forget keeps the history of removals bounded until ctx is done.
func (r *Registry) forget(ctx context.Context) {
	for backoff.Sleep(ctx, historyTick) == nil {
		if r.replicator.isDownloading() && r.replicator.awaitDownload(ctx) != nil {
			return
		}
		r.history.tick(ctx)
	}
}

// rebuild keeps the services and the routes up to date until ctx is done.
func (r *Registry) rebuild(ctx context.Context) {
	started, tick := time.Now(), time.NewTimer(suspectInterval)
	defer tick.Stop()
	for changed := true; ; {
		presenceChanged := r.cluster.presence.Changed()
		starting := time.Since(started) < startGrace
		watched, timed := r.roster.followPresence(starting, r.replicator.isDownloading()) // a change wakes this loop again
		if !watched {
			presenceChanged = nil
		}

		if changed || r.gateways.holdsGateway() {
			r.gateways.update()
		}
		if changed {
			r.services.update()
		}

		tick.Stop()
		if timed || r.gateways.holdsGateway() {
			tick.Reset(suspectInterval)
		}
		changed = r.awaitRebuild(ctx, presenceChanged, tick.C)
		if ctx.Err() != nil {
			return
		}
	}
}

// awaitRebuild waits until the standing of the peers or the routes may have changed, and reports whether the
// roster or the networks have. Meanwhile it handles the changes that affect only services, whose cost must
// not depend on the number of peers and routes.
func (r *Registry) awaitRebuild(ctx context.Context, presenceChanged <-chan struct{}, tick <-chan time.Time) (changed bool) {
	changes := r.stale.services
	var resume <-chan time.Time

	for {
		select {
		case <-changes:
			began := time.Now()
			r.services.update()
			if pause := min(updatePauseFactor*time.Since(began), maxUpdatePause); pause > 0 {
				changes, resume = nil, time.After(pause)
			}
		case <-resume:
			changes, resume = r.stale.services, nil
		case <-r.stale.all:
			return true
		case <-presenceChanged:
			return false
		case <-tick:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// saveRoster stores the records of other peers soon after they have changed, until ctx is done. After a crash,
// the next run would otherwise take the latest services and routes away from their clients.
func (r *Registry) saveRoster(ctx context.Context) {
	for {
		select {
		case <-r.roster.changed:
		case <-ctx.Done():
			return
		}
		pause := maintainInterval // for a disk that fails
		if w := r.store.saveSoon(); w.wait(ctx) == nil {
			pause = max(rosterPause, time.Duration(w.size)*time.Second/rosterRate)
		}
		_ = backoff.Sleep(ctx, pause) // the select notices that ctx is done
	}
}

// maintain frees, takes over and stores virtual addresses until ctx is done.
func (r *Registry) maintain(ctx context.Context) {
	save := func() {
		r.store.setExpiring(r.services.expiring())
		r.store.saveSoon()
	}
	for started := time.Now(); r.WaitSync(ctx) == nil && ctx.Err() == nil; {
		limited, cancel := context.WithTimeout(ctx, maintainInterval)
		r.catalog.reportMembers()
		r.roster.forgetDeparted()
		r.services.update()
		r.services.pruneWanted()
		r.services.limitExpiry()
		r.services.leases.prune()
		r.evictor.expire(limited, time.Since(started))
		r.allocator.obtainMissing(limited)
		r.allocator.inherit(limited)
		cancel()
		save()
		select {
		case <-r.roster.maintenanceDue:
		case <-time.After(maintainInterval):
		case <-ctx.Done():
		}
	}
	save()
}

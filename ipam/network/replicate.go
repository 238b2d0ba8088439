package network

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// leaderPatience is how long a peer leaves a repair of the map to the leaders.
	leaderPatience = 3 * time.Second
	// reactionTime is how long other peers take to reject an obsolete network, or to replace the records
	// of a peer that has left.
	reactionTime = 500 * time.Millisecond
	// sweepBatch is the number of removals of earlier releases that are erased at a time. It amounts to about one
	// page of the map.
	sweepBatch = 5000
)

// replicator keeps the stored networks and the replicated map equal.
type replicator struct {
	cluster  *cluster
	store    *store
	catalog  *catalog
	horizon  *horizon
	changed  *keySet // the keys of networks, removals and the progress that have changed in the map
	expected *keySet // keys that the map should have by now; they are repaired after leaderPatience

	downloaded atomic.Bool // see awaitDownload
}

// A keySet collects keys for one consumer, which can thus handle many changes at once.
type keySet struct {
	wake chan struct{}

	mu   sync.Mutex
	keys map[string]bool
}

func newKeySet() *keySet { return &keySet{wake: make(chan struct{}, 1), keys: map[string]bool{}} }

func (s *keySet) add(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys[key] = true
	chans.Wake(s.wake)
}

// take empties the set, and returns its keys in order.
func (s *keySet) take() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys := slices.Sorted(maps.Keys(s.keys))
	s.keys = map[string]bool{}
	return keys
}

// run handles the changes of the map until ctx is done. Every peer learns them at once. The leaders also
// repair the map at once, whereas other peers repair only what is still wrong after leaderPatience.
func (r *replicator) run(ctx context.Context) {
	var patience <-chan time.Time
	for {
		select {
		case <-r.changed.wake:
			r.handle(ctx, r.changed.take())
		case <-r.expected.wake:
			if patience == nil {
				patience = time.After(leaderPatience)
			}
		case <-patience:
			patience = nil
			r.repair(ctx, r.expected.take())
		case <-ctx.Done():
			return
		}
	}
}

func (r *replicator) handle(ctx context.Context, keys []string) {
	r.learn(keys)
	if slices.Contains(r.cluster.leaders(), r.cluster.self()) {
		r.repair(ctx, keys)
		return
	}
	for _, key := range keys {
		r.expected.add(key)
	}
}

// start reconciles the whole state with the map. The map is not stored, so it is empty after all peers
// have restarted.
func (r *replicator) start(ctx context.Context) {
	keys := r.allKeys()
	r.learn(keys)
	if r.repair(ctx, keys) && !r.cluster.isAlone() {
		_ = backoff.Sleep(ctx, reactionTime) // the networks that the map lacked may have been removed
		r.learn(keys)
	}
}

// allKeys returns the keys of the progress, and of all networks in the state or in the map.
func (r *replicator) allKeys() []string {
	keys := []string{progressKey}
	for _, n := range r.catalog.table.Load().list {
		keys = append(keys, networkKey+n.ID)
	}
	for key := range r.cluster.records.Prefix(networkKey) {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// received returns the valid record of a network in the map.
func (r *replicator) received(id string) (e entry, ok bool) {
	value, _ := r.cluster.records.Get(networkKey + id)
	ok = len(value) > 0 && json.Unmarshal(value, &e) == nil && e.ID == id && e.check() == nil
	return e, ok
}

// learn merges some keys of the map into the state. It skips the removals of networks that this peer has never
// known, because release 0.6 and earlier keep announcing all removals.
func (r *replicator) learn(keys []string) {
	var received news
	for _, key := range keys {
		id, ok := networkID(key)
		if !ok {
			r.horizon.learn()
		} else if r.cluster.hasRemoval(id) {
			if r.catalog.knows(id) {
				received.removed = append(received.removed, id)
			}
		} else if e, ok := r.received(id); ok && r.admits(e) {
			received.created = append(received.created, e)
		}
	}
	r.catalog.learn(received)
}

// admits reports whether a network from another peer may exist.
func (r *replicator) admits(e entry) bool {
	if r.store.isRemoved(e.ID) || r.cluster.hasRemoval(e.ID) {
		return false
	}
	return r.catalog.knows(e.ID) || !r.horizon.rejects(e)
}

// repair writes the records that the map lacks, and responds to obsolete networks with their removal. It
// reports whether it has written a network.
func (r *replicator) repair(ctx context.Context, keys []string) (wrote bool) {
	var doubtful []entry
	for _, key := range keys {
		id, ok := networkID(key)
		if !ok {
			r.horizon.republish()
			continue
		}
		e, inMap := r.received(id)
		switch {
		case r.cluster.hasRemoval(id):
			r.cluster.erase(networkKey + id) // a peer may have written it again just before the removal arrived
		case !inMap:
			wrote = r.catalog.republish(id) || wrote
		case r.store.isRemoved(id):
			r.cluster.announceRemoval(id)
		case !r.admits(e):
			doubtful = append(doubtful, e)
		}
	}
	for batch := range slices.Chunk(doubtful, maxNetworks) {
		r.reject(ctx, batch)
	}
	return wrote
}

// reject announces the removal of networks that the horizon rejects. A wrong removal is much worse than a
// needless network, so it first asks the other peers, and keeps the networks that a peer vouches for. That
// happens, for example, if an operator has given both sides of a partition a majority.
func (r *replicator) reject(ctx context.Context, list []entry) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	vouched := map[string]bool{}
	// A peer's networks can arrive before its own record, so members without a record are asked too.
	for _, member := range r.cluster.bus.Members() {
		wg.Go(func() {
			ids := r.askToVouch(ctx, member.Name, list)
			mu.Lock()
			defer mu.Unlock()
			for _, id := range ids {
				vouched[id] = true
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return
	}
	var verdict news
	for _, e := range list {
		if vouched[e.ID] {
			verdict.created = append(verdict.created, e)
		} else {
			verdict.removed = append(verdict.removed, e.ID)
			r.catalog.log.Info("obsolete network of a returning peer removed", "network", e.Name, "id", e.ID)
		}
	}
	r.catalog.learn(verdict)
	for _, id := range verdict.removed {
		r.cluster.announceRemoval(id)
	}
}

// askToVouch returns the IDs of the listed networks that a peer vouches for. An earlier release vouches for
// the networks in which it has members.
func (r *replicator) askToVouch(ctx context.Context, name peer.Name, list []entry) (vouched []string) {
	if !r.cluster.isLegacy(name) {
		ids := make([]string, len(list))
		for i, e := range list {
			ids[i] = e.ID
		}
		_ = r.cluster.call(ctx, name, "vouch", ids, &vouched) // a silent peer vouches for nothing
		return vouched[:min(len(vouched), len(ids))]
	}
	for _, e := range list {
		var response holdResponse
		if r.cluster.call(ctx, name, "hold", hold{Network: e.Network, Remove: true}, &response) != nil {
			break
		}
		if response.InUse != "" {
			vouched = append(vouched, e.ID)
		}
	}
	return vouched
}

// sweep erases some of the removals that release 0.6 and earlier have written, once those releases are gone
// for good. Such removals never expire, so every new peer would download them.
func (r *replicator) sweep() {
	var quiet bool
	r.store.view(func(s *state) { quiet = s.isQuiet() })
	if !quiet || r.cluster.leaders()[0] != r.cluster.self() {
		return
	}
	var keys []string
	for key, value := range r.cluster.records.Prefix(removedKey) {
		if len(value) == 0 {
			keys = append(keys, key)
		}
		if len(keys) == sweepBatch {
			break
		}
	}
	if len(keys) == 0 || len(r.cluster.legacyMembers()) > 0 {
		return
	}
	for _, key := range keys {
		r.cluster.setBriefly(key, removalValue, eraseTime)
	}
}

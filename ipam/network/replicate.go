package network

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// leaderPatience is how long a peer leaves a repair of the map to the leaders.
	leaderPatience = 3 * time.Second
	// reactionTime is how long other peers take to respond to a removed network, or to replace the records
	// of a peer that has left.
	reactionTime = 500 * time.Millisecond
)

// replicator keeps the stored networks and the replicated map equal.
type replicator struct {
	cluster  *cluster
	store    *store
	catalog  *catalog
	changed  *keySet // the keys of networks and removals that have changed in the map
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
			r.handle(r.changed.take())
		case <-r.expected.wake:
			if patience == nil {
				patience = time.After(leaderPatience)
			}
		case <-patience:
			patience = nil
			r.repair(r.expected.take())
		case <-ctx.Done():
			return
		}
	}
}

func (r *replicator) handle(keys []string) {
	r.learn(keys)
	if slices.Contains(r.cluster.leaders(), r.cluster.self()) {
		r.repair(keys)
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
	if r.repair(keys) && !r.cluster.isAlone() {
		_ = backoff.Sleep(ctx, reactionTime) // the networks that the map lacked may have been removed
		r.learn(keys)
	}
}

// allKeys returns the keys of all networks in the state or in the map.
func (r *replicator) allKeys() []string {
	var keys []string
	for _, n := range r.catalog.table.Load().list {
		keys = append(keys, networkKey+n.ID)
	}
	for _, prefix := range []string{networkKey, keptKey} {
		for key := range r.cluster.records.Prefix(prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// received merges the valid records of a network in the map.
func (r *replicator) received(id string) (all entry, found bool) {
	for _, prefix := range []string{networkKey, keptKey} {
		var e entry
		value, _ := r.cluster.records.Get(prefix + id)
		if len(value) > 0 && json.Unmarshal(value, &e) == nil && e.ID == id && e.check() == nil {
			all, found = e.merged(all), true
		}
	}
	return all, found
}

// learn merges some keys of the map into the state.
func (r *replicator) learn(keys []string) {
	var received news
	for _, key := range keys {
		id, ok := networkID(key)
		if !ok {
			continue
		}

		byUser, removed := r.cluster.removal(id)
		if byUser {
			received.removed = append(received.removed, id)
			continue
		}
		if own := r.catalog.entryOf(id); removed && own.ID != "" {
			own.Doubt = max(own.Doubt, doubted)
			received.created = append(received.created, own)
		}
		if e, ok := r.received(id); ok && r.admits(e) {
			received.created = append(received.created, r.assess(e))
		}
	}

	r.catalog.learn(received)
	r.catalog.reportMembers()
}

// admits reports whether a network from another peer may exist.
func (r *replicator) admits(e entry) bool {
	byUser, removed := r.cluster.removal(e.ID)
	if byUser || r.store.isRemoved(e.ID) {
		return false
	}
	return !removed || e.Doubt != undoubted // another peer has kept it in spite of the removal
}

// assess puts an unknown network in doubt if this peer may have forgotten its removal.
func (r *replicator) assess(e entry) entry {
	var forgotten int64
	r.store.view(func(s *state) { forgotten = s.Forgotten })

	if e.Created != 0 && e.Created < forgotten && !r.catalog.knows(e.ID) {
		e.Doubt = max(e.Doubt, doubted)
	}
	return e
}

// repair writes the networks and facts that the map lacks, and responds to removed networks with
// their removal. It reports whether it has written a network that the map lacked.
func (r *replicator) repair(keys []string) (wrote bool) {
	for _, key := range keys {
		id, ok := networkID(key)
		if !ok {
			continue
		}

		e, inMap := r.received(id)
		byUser, _ := r.cluster.removal(id)
		switch {
		case byUser:
			r.cluster.eraseNetwork(id) // a peer may have written it again just before the removal arrived
		case !inMap:
			wrote = r.catalog.republish(id) || wrote
		case r.store.isRemoved(id):
			r.cluster.announceRemoval(id)
		case e != e.merged(r.catalog.entryOf(id)):
			r.catalog.republish(id)
		}
	}
	return wrote
}

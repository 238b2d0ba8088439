package network

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/gossip"
)

// replicate keeps the state and the replicated map equal until ctx is done. It compares them completely
// once, and afterwards looks only at the keys that change.
func (r *Registry) replicate(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var mu sync.Mutex
	changed := map[string]bool{}    // the IDs of the networks whose records have changed
	dirty := make(chan struct{}, 1) // lets one write to the disk cover many events
	wg.Go(func() {
		for e := range r.records.Watch(ctx) {
			if id, ok := networkID(e.Key); ok {
				mu.Lock()
				changed[id] = true
				mu.Unlock()
				chans.Wake(dirty)
			} else if strings.HasPrefix(e.Key, gatewayKey) {
				r.noteGateway(e)
			} else if strings.HasPrefix(e.Key, peerKey) {
				r.mu.Lock()
				r.notePeer(e)
				r.mu.Unlock()
			}
		}
	})
	limited, cancel := context.WithTimeout(ctx, syncTimeout)
	_ = r.records.WaitSync(limited) // the stored state has to do if no other peer has a Registry
	cancel()
	r.reconcileAll()
	close(r.synced)
	for {
		select {
		case <-dirty:
		case <-ctx.Done():
			return
		}
		mu.Lock()
		ids := slices.Sorted(maps.Keys(changed))
		changed = map[string]bool{}
		mu.Unlock()
		r.reconcile(ids)
	}
}

// networkID returns the ID in the key of a creation or a removal.
func networkID(key string) (id string, ok bool) {
	if id, ok = strings.CutPrefix(key, networkKey); !ok {
		id, ok = strings.CutPrefix(key, removedKey)
	}
	return id, ok && idPattern.MatchString(id)
}

// reconcileAll reconciles every network that the state or the map knows. The map is not stored, so it is empty
// after all peers have restarted. It also reads the records of the peers, which the watcher may not have reached
// yet, so that no caller allocates a second address for an existing service.
func (r *Registry) reconcileAll() {
	r.mu.Lock()
	ids := slices.AppendSeq(slices.Collect(maps.Keys(r.state.Networks)), maps.Keys(r.state.Removed.all))
	for key, value := range r.records.All() {
		if id, ok := networkID(key); ok {
			ids = append(ids, id)
		} else if strings.HasPrefix(key, peerKey) {
			r.notePeer(gossip.MapEvent{Key: key, Value: value})
		}
	}
	r.mu.Unlock()
	slices.Sort(ids)
	r.reconcile(slices.Compact(ids))
}

// reconcile learns the valid records of some networks from the map, and writes the records that the map lacks.
func (r *Registry) reconcile(ids []string) {
	var received news
	for _, id := range ids {
		var n Network
		if _, removed := r.records.Get(removedKey + id); removed {
			received.removed = append(received.removed, id)
		} else if value, ok := r.records.Get(networkKey + id); ok && json.Unmarshal(value, &n) == nil && n.ID == id && n.check() == nil {
			received.created = append(received.created, n)
		}
	}
	if err := r.learn(received); err != nil {
		r.cfg.Log.Warn("networks not stored", "err", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range ids {
		r.publish(id)
	}
}

// publish writes the state's record of a network if the map lacks it. Writes fail only when Run has returned.
// The caller holds mu.
func (r *Registry) publish(id string) {
	if n, exists := r.state.Networks[id]; exists {
		if _, ok := r.records.Get(networkKey + id); !ok {
			value, _ := json.Marshal(n) // plain values
			_ = r.records.Set(networkKey+id, value)
		}
	} else if _, ok := r.records.Get(removedKey + id); !ok && r.state.Removed.all[id] {
		_ = r.records.Set(removedKey+id, nil)
	}
}

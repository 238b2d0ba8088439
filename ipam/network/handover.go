package network

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

// A change is a creation or a removal that one peer hands over to another.
type change struct {
	Created entry  `json:"created,omitzero"`
	Removed string `json:"removed,omitempty"` // an ID
}

// secure waits until a change of this peer survives a crash of this peer. If another peer has the change, it has
// succeeded even if the local disk is full or stalled.
func (c *creator) secure(ctx context.Context, ch change) error {
	w := c.catalog.store.saveSoon()
	if !c.handOver(ctx, ch) {
		return w.wait(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	_ = w.wait(ctx) // the store logs the error, and tries again
	return nil
}

// handOver passes a change to the other leaders, and reports whether one of them has confirmed it. The map
// alone is not enough, because a peer's records leave the map with that peer, perhaps before they have been read.
func (c *creator) handOver(ctx context.Context, ch change) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	var confirmed atomic.Bool
	for _, name := range c.cluster.leaders() {
		if name == c.cluster.self() {
			continue
		}
		wg.Go(func() {
			if c.cluster.call(ctx, name, "learn", ch, nil) == nil {
				confirmed.Store(true)
				cancel()
			}
		})
	}
	wg.Wait()
	return confirmed.Load()
}

// handleLearn takes over a change, and repairs the map if the change does not arrive there.
func (c *creator) handleLearn(_ context.Context, _ peer.Name, ch change) (struct{}, error) {
	if idPattern.MatchString(ch.Removed) {
		c.catalog.learn(news{removed: []string{ch.Removed}})
		c.replicator.expected.add(networkKey + ch.Removed)
		return struct{}{}, nil
	}
	if err := ch.Created.check(); err != nil {
		return struct{}{}, err
	}
	if c.replicator.admits(ch.Created) {
		c.catalog.learn(news{created: []entry{ch.Created}})
		c.replicator.expected.add(networkKey + ch.Created.ID)
	}
	return struct{}{}, nil
}

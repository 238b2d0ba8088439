package ipam

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// An allocator without a bus is a lone host with a peer name that it has made up; see lone.go. Its store
// says so, and passes to whichever name the program has when it gets a bus.

// checkWithoutBus refuses the settings that would wait for other peers.
func (c Config) checkWithoutBus() error {
	needsPeers := c.Bootstrap.mode != byConsensus || c.Bootstrap.size > 1
	if needsPeers || c.Targets != nil {
		return errors.New("ipam: Config.Bus is required for a cluster; set it, or leave Bootstrap and Targets unset")
	}
	return nil
}

// useSoloBus completes a configuration without a bus, and marks the content of its store as unnamed.
func (c *Config) useSoloBus(s *stored) error {
	// The other peers would reclaim this peer's ranges after a day, while it goes on allocating from them.
	if s.isShared() {
		return fmt.Errorf("ipam: the store belongs to peer %v of a cluster; set Config.Bus, or use another store", s.Peer)
	}

	c.Bus = gossip.SoloBus(cmp.Or(s.Peer, peer.Random()))
	c.Targets = func() int { return 0 }
	s.Unnamed = true
	return nil
}

// passesTo reports whether the content of a store is unnamed, and has to be converted for a peer.
func (s stored) passesTo(self peer.Name, b Bootstrap) bool {
	if !s.Unnamed {
		return false
	}
	if s.Peer == self {
		return s.Ring != nil && b.mode != byConsensus
	}

	// If the store has had that name before, then the start without a bus was the mistake.
	return !slices.ContainsFunc(s.Aside, func(a wire.Aside) bool { return a.Peer == self })
}

// named returns the content of an unnamed store under a peer's name. The result has the same addresses, and a
// ring in which the peer owns everything, which protects those addresses from the peers that join it. An
// observer and a seeded peer get no ring, because they must not create their own.
func (s stored) named(self peer.Name, b Bootstrap) stored {
	next := stored{holdings: s.holdings}
	next.SavedState = wire.SavedState{Peer: self, Universe: s.Universe, Unnamed: true, Aside: slices.Clone(s.Aside)}
	if s.Ring != nil && b.mode == byConsensus {
		next.Ring = ring.Divide(s.Ring.Range, []peer.Name{self})
	}

	for i, a := range next.Aside {
		if a.Peer != s.Peer {
			continue
		}

		// Only the addresses matter, because no other peer has seen the ring.
		next.Aside[i] = wire.Aside{Peer: self, Universe: a.Universe, Holdings: a.Holdings}
	}
	return next
}

// isUnnamed reports whether the store may still pass to another name. That ends when a second peer knows
// the current name. Until then, a mistake in the first start with a bus does no harm.
func (st *state) isUnnamed() bool {
	return st.unnamed && (st.isLone() || !st.hasRing() && st.members.Count() == 1)
}

// awaitsCluster reports whether the ring was created without a bus, and no peer of the configured cluster has
// seen it yet. That cluster may have another ring, so we allocate nothing, like a peer with an empty store.
func (st *state) awaitsCluster() bool { return st.unnamed && st.isLone() && st.needsPeers() }

// needsPeers reports whether this peer's settings forbid it to create a ring alone.
func (b *bootstrapper) needsPeers() bool {
	if b.bootstrap.size > 0 {
		return b.bootstrap.size > 1
	}
	return b.targetCount() > 0
}

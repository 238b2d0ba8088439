package ipam

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// This file sends grants and reports of free addresses as patches, which have only the changed tokens. A
// patch is never evidence that the receiver knows the sender's ring, so everything that depends on such
// evidence, such as a reclaim, uses whole states. Anti-entropy also sends whole states, and repairs lost patches.

// maxQueuedPatches is the number of messages that may wait for one connection. Beyond that, our whole
// state is sent instead.
const maxQueuedPatches = 32

// An update is the [gossip.Data] of an Allocator.
type update struct {
	a       *Allocator
	whole   bool     // send the latest snapshot, which is read when the bus encodes the update
	patches [][]byte // encoded messages
}

var _ gossip.Data = update{}

// Encode implements [gossip.Data].
func (u update) Encode() [][]byte {
	if !u.whole {
		return u.patches
	}
	return append([][]byte{u.a.encoded()}, u.patches...) // our snapshot may lack the patches that we relay
}

// Merge implements [gossip.Data].
func (u update) Merge(other gossip.Data) gossip.Data {
	later, _ := other.(update)
	if len(u.patches)+len(later.patches) > maxQueuedPatches {
		return update{a: u.a, whole: true}
	}
	return update{u.a, u.whole || later.whole, slices.Concat(u.patches, later.patches)}
}

// patchSupport records which peers accept patches. Each peer announces that for one run, identified by its
// UID, so the announcement ends if the peer restarts with an earlier release. It is safe for concurrent use.
type patchSupport struct {
	bus gossip.Bus

	mu   sync.Mutex
	runs map[peer.Name]peer.UID // only peers in the mesh
}

func newPatchSupport(bus gossip.Bus) *patchSupport {
	self := bus.Self()
	return &patchSupport{bus: bus, runs: map[peer.Name]peer.UID{self.Name: self.UID}}
}

// learn records the announced runs that are in the mesh.
func (s *patchSupport) learn(announced map[peer.Name]peer.UID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, uid := range announced {
		if s.runs[name] == uid {
			continue
		}
		if m, ok := s.bus.Member(name); ok && m.UID == uid {
			s.runs[name] = uid
		}
	}
}

// forget drops a peer that has left the mesh.
func (s *patchSupport) forget(name peer.Name) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.runs, name)
}

// list returns the runs to announce.
func (s *patchSupport) list() map[peer.Name]peer.UID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.runs)
}

// everywhere reports whether all peers in the mesh accept patches. Any of them may have to relay a broadcast.
func (s *patchSupport) everywhere() bool {
	members := s.bus.Members()
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(members, func(m gossip.Member) bool { return m.UID == 0 || s.runs[m.Name] != m.UID })
}

// broadcast sends the broadcasts of an outbox and removes them from it. It never blocks. The caller holds mu.
func (a *Allocator) broadcast(out *outbox) {
	if len(out.changed) == 0 || !a.core.is4() || !a.support.everywhere() {
		out.sendWhole()
	}
	if out.broadcast {
		a.sender.Broadcast(update{a: a, whole: true})
	} else if out.changes {
		a.sender.Broadcast(update{a: a, patches: [][]byte{a.encodedPatches(out.changed)}})
	}
	if out.gossip {
		a.sender.Gossip(update{a: a, whole: true})
		out.gossip = false
	}
	out.broadcast, out.changes = false, false
	if len(out.grantees) == 0 {
		out.changed = nil
	}
}

// encodedPatches returns a message with the committed tokens of some ranges.
func (a *Allocator) encodedPatches(changed []addr.Range) []byte {
	s := a.published.Load().state
	if s.Ring == nil {
		return a.encoded()
	}
	patches := &wire.Patches{Ring: s.Ring.ID(), List: s.Ring.Patches(changed)}
	return a.codec.EncodeState(wire.State{Now: a.now().Unix(), Contact: s.Contact, Patches: patches})
}

// changeTokens makes next the ring after this peer has changed its own tokens, and notes which tokens the
// next patches must have.
func (st *state) changeTokens(next *ring.Ring) {
	st.unsent = union(st.unsent, next.Changed(st.ring))
	st.changeRing(next)
}

// union returns the addresses that are in either list. The lists and the result are ascending and disjoint.
func union(a, b []addr.Range) []addr.Range {
	if len(b) == 0 {
		return a
	}
	all := append(addr.Subtract(a, b), b...)
	slices.SortFunc(all, func(x, y addr.Range) int { return x.Start.Compare(y.Start) })
	var joined []addr.Range
	for _, r := range all {
		joined = addr.Append(joined, r)
	}
	return joined
}

// receivePatches merges the patches of the peer from. If that is not straightforward, it asks for the peer's
// whole state instead. In a large cluster, too many peers might ask at once, so they wait for anti-entropy
// unless they have requested a range from that peer.
func (c *core) receivePatches(from peer.Name, s wire.State, now time.Time) {
	if from == 0 {
		return // patches are never sent as neighbour gossip
	}
	c.liveness.MarkSeen(from)
	next, ok := c.patched(s, now)
	if !ok {
		if _, asked := c.requests.history.asked[from]; asked || c.members.Count() <= maxBroadcastPeers {
			c.out.queryAll([]peer.Name{from})
		}
		return
	}
	delete(c.requests.history.asked, from)
	if next == c.ring {
		return
	}
	usable := c.usable
	c.changeRing(next)
	c.ringChanged()
	if !slices.Equal(c.usable, usable) {
		c.requests.awaitOwners = awaitOwnerTicks
	}
	c.requests.retry(now)
	c.ownership.request(now)
}

// patched returns the result of merging patches into our ring. ok is false if we have missed an earlier
// change, if we have a reason to doubt our ring, or if the rings conflict.
func (c *core) patched(s wire.State, now time.Time) (next *ring.Ring, ok bool) {
	if !c.hasRing() || c.ring.ID() != s.Patches.Ring {
		return nil, false
	}
	c.recovery.receiveContact(s, now)
	if !c.merging.merged || len(c.disputes) > 0 || c.blocked(blocksUse|released|overlap|duplicateName) != 0 {
		return nil, false
	}
	theirs, ok := c.ring.Apply(s.Patches.List)
	if !ok {
		return nil, false
	}
	res, err := c.ring.Merge(theirs, c.self, c.used)
	return res.Ring, err == nil && len(res.Conflicts) == 0 && len(res.Ahead) == 0
}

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
// evidence, such as a reclaim, uses whole states. Anti-entropy repairs lost patches: neighbours compare digests,
// and exchange whole states if the digests differ.

// maxQueuedPatches is the number of messages that may wait for one connection. Beyond that, our whole
// state is sent instead.
const maxQueuedPatches = 32

// minQuietTicks is how long the ring must have been unchanged before a change that is not urgent gets a
// patch of its own. It is the default interval of anti-entropy.
const minQuietTicks = int(30 * time.Second / tick)

// An update is the [gossip.Data] of an Allocator.
type update struct {
	a       *Allocator
	whole   bool     // send the latest snapshot, which is read when the bus encodes the update
	patches [][]byte // encoded messages

	// canWait classifies the patches; nil means false. That reads the whole ring, so it is put off until
	// the bus asks, which it does only before it sends to a leaf.
	canWait func() bool
}

var _ gossip.Data = update{}

// Encode implements [gossip.Data].
func (u update) Encode() [][]byte {
	if !u.whole {
		return u.patches
	}
	return append([][]byte{u.a.encoded()}, u.patches...) // our snapshot may lack the patches that we relay
}

var _ gossip.DeferrableData = update{}

// CanWait implements [gossip.DeferrableData].
func (u update) CanWait() bool { return u.canWait != nil && u.canWait() }

// Merge implements [gossip.Data].
func (u update) Merge(other gossip.Data) gossip.Data {
	later, _ := other.(update)
	if state, ok := other.(wholeState); ok {
		later = state.update
	}

	if len(u.patches)+len(later.patches) > maxQueuedPatches {
		return update{a: u.a, whole: true}
	}

	merged := update{a: u.a, whole: u.whole || later.whole, patches: slices.Concat(u.patches, later.patches)}
	if first, second := u.canWait, later.canWait; first != nil && second != nil {
		merged.canWait = func() bool { return first() && second() }
	}
	return merged
}

// classifyLater returns the function for [update.canWait]. patches may be nil.
func (v *snapshot) classifyLater(patches *wire.Patches) func() bool {
	if patches == nil {
		return nil
	}
	return sync.OnceValue(func() bool { return v.isRoutine(patches) })
}

// isRoutine reports whether patches that the snapshot does not have yet can reach a leaf late. A patch may
// always be lost, and the recipient of a requested range is told directly, so few patches are urgent.
func (v *snapshot) isRoutine(patches *wire.Patches) bool {
	before := v.state.Ring
	if before == nil || before.ID() != patches.Ring {
		return false
	}

	// If the ring has the patches already, we cannot tell what they have changed.
	after, ok := before.Apply(patches.List)
	if !ok || slices.Equal(after.Tokens, before.Tokens) {
		return false
	}

	ranges := after.Ranges()
	for _, changed := range after.Changed(before) {
		for _, r := range overlapping(ranges, changed) {
			old, _ := before.RangeOf(r.Start)

			// A network that seems unused may be removed, and a call may be waiting in a subnet that seems full.
			firstUse := old.Free == old.Size().Uint64() && r.Free < r.Size().Uint64()
			freed := old.Free == 0 && r.Free > 0
			if firstUse || freed {
				return false
			}
		}
	}
	return true
}

// patchSupport records which peers accept patches. Each peer announces that for one run, identified by its
// UID, so the announcement ends if the peer restarts as Weave Net. It is safe for concurrent use.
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

// current is like list, but omits the runs that have ended.
func (s *patchSupport) current(members []gossip.Member) map[peer.Name]peer.UID {
	s.mu.Lock()
	defer s.mu.Unlock()

	runs := make(map[peer.Name]peer.UID, len(members))
	for _, m := range members {
		if uid, known := s.runs[m.Name]; known && uid == m.UID {
			runs[m.Name] = uid
		}
	}
	return runs
}

// accepts reports whether the current run of a peer accepts patches.
func (s *patchSupport) accepts(name peer.Name) bool {
	m, isMember := s.bus.Member(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	return isMember && m.UID != 0 && s.runs[name] == m.UID
}

// everywhere reports whether all peers in the mesh accept patches. Any of them may have to relay a broadcast.
func (s *patchSupport) everywhere() bool {
	members := s.bus.Members()
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(members, func(m gossip.Member) bool { return m.UID == 0 || s.runs[m.Name] != m.UID })
}

// usesPatches reports whether all peers would understand a patch. The caller holds mu.
func (a *Allocator) usesPatches() bool { return a.core.is4() && a.support.everywhere() }

// patchUnsent broadcasts the changes of our tokens that were not worth a message when they were made. They
// would otherwise make the digests differ, and every peer would fetch a whole state. It is called at each tick.
//
// Every peer stores its ring after each patch, so that saves work only while changes are rare. If the ring has
// changed recently, the new changes are left to anti-entropy, which combines the changes of all peers.
func (c *core) patchUnsent() {
	c.quietTicks++
	if !c.tokensChanged {
		return
	}

	quiet := c.quietTicks > minQuietTicks
	c.tokensChanged = false
	c.quietTicks = 0
	if !quiet || len(c.unsent) == 0 || c.usesPatches == nil {
		return
	}

	if count := c.members.Count(); count > 1 && count <= maxBroadcastPeers && c.usesPatches() {
		c.out.changes = true
	}
}

// broadcast sends the broadcasts of an outbox and removes them from it. before is the snapshot without the
// changes. It never blocks. The caller holds mu.
func (a *Allocator) broadcast(out *outbox, before *snapshot) {
	if len(out.changed) == 0 || !a.usesPatches() {
		out.sendWhole()
	}
	if out.broadcast {
		a.sender.Broadcast(update{a: a, whole: true})
	} else if out.changes {
		canWait := before.classifyLater(a.published.Load().patches(out.changed))
		a.sender.Broadcast(update{a: a, patches: [][]byte{a.encodedPatches(out.changed)}, canWait: canWait})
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
	v := a.published.Load()
	patches := v.patches(changed)
	if patches == nil {
		return a.encoded()
	}
	return a.codec.EncodeState(wire.State{Now: a.now().Unix(), Contact: v.state.Contact, Patches: patches})
}

// patches returns the tokens of some ranges, or nil if the snapshot has no ring.
func (v *snapshot) patches(changed []addr.Range) *wire.Patches {
	r := v.state.Ring
	if r == nil {
		return nil
	}
	return &wire.Patches{Ring: r.ID(), List: r.Patches(changed)}
}

// changeTokens makes next the ring after this peer has changed its own tokens, and notes which tokens the
// next patches must have.
func (st *state) changeTokens(next *ring.Ring) {
	st.unsent = union(st.unsent, next.Changed(st.ring))
	st.tokensChanged = st.tokensChanged || next != st.ring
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

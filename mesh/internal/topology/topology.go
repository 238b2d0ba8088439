// Package topology holds a peer's view of the mesh, and computes routes from it.
//
// A Topology has one Entry per peer and merges the updates that neighbours send. A Graph is an
// immutable snapshot from which routes are derived. The package does no I/O and has no clock.
package topology

import (
	"maps"
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/peer"
)

// LargeMesh is the number of peers from which a peer economizes: it gathers changes before it announces
// them or recomputes routes, and gathers them for longer while it is running late.
const LargeMesh = 33

// Topology is the set of known peers and their connections, a CRDT with one version per peer. One
// goroutine owns a Topology. Other goroutines may call Entry, Entries, Changed, Own, Size, Digest,
// CompareVersions and CompareNames.
type Topology struct {
	self  peer.Name
	graph *Graph // as of the last Rebuild

	// mu guards names, entries and digest against other goroutines. The owner locks it only to write.
	mu      sync.RWMutex
	names   []peer.Name // ascending
	entries []*Entry    // in the same order

	shared   bool               // a Graph refers to names, so copy before writing
	refs     map[peer.Name]int  // the number of local connections to each peer
	impaired map[peer.Name]bool // peers that list silent connections or fallbacks
	leaves   map[peer.Name]bool
	short    *shortTable
	digest   uint64
	detailed int  // the number of entries for which HasDetails holds
	unlisted int  // the number of entries without connections
	fullMesh int  // the number of other entries without Profile.Sparse
	changed  bool // since the last Rebuild

	quota     quota
	listBytes int // total size of the long connection lists
}

// New returns a topology that contains only self. pick must return a random number in [0, n).
func New(self *Entry, pick func(n int) int) *Topology {
	t := &Topology{self: self.Name, refs: map[peer.Name]int{}, impaired: map[peer.Name]bool{}, leaves: map[peer.Name]bool{}}
	t.quota = quota{soleReporter: map[peer.Name]peer.Name{}, count: map[peer.Name]int{}}
	t.short = newShortTable(pick)
	t.Put(self)
	t.graph = newGraph(t, nil)
	return t
}

// Entry returns a peer's entry, or nil if the peer is unknown.
func (t *Topology) Entry(name peer.Name) *Entry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.lookup(name)
}

// lookup is Entry for the owner, or for callers that hold the lock.
func (t *Topology) lookup(name peer.Name) *Entry {
	if i, known := find(t.names, name); known {
		return t.entries[i]
	}
	return nil
}

// Own returns the local peer's entry.
func (t *Topology) Own() *Entry { return t.Entry(t.self) }

// Size returns the number of known peers, including the local peer.
func (t *Topology) Size() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.entries)
}

// Entries returns all entries, sorted by name.
func (t *Topology) Entries() []*Entry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Clone(t.entries)
}

// Changed returns the current entries of the peers that changes names and that are still known, and
// the base of each entry.
func (t *Topology) Changed(changes []Change) (entries []*Entry, bases []ConnList) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	entries, bases = make([]*Entry, 0, len(changes)), make([]ConnList, 0, len(changes))
	for _, c := range changes {
		if e := t.lookup(c.Name); e != nil {
			entries, bases = append(entries, e), append(bases, c.Base)
		}
	}
	return entries, bases
}

// A Digest summarizes a topology. Peers with equal digests have the same versions of all entries.
type Digest struct {
	Hash  uint64
	Peers int
}

// Digest returns the current digest.
func (t *Topology) Digest() Digest {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return Digest{t.digest, len(t.entries)}
}

// Graph returns the graph as of the last Rebuild.
func (t *Topology) Graph() *Graph { return t.graph }

// Incomplete reports whether some peer is known only from a handshake or from another peer's list, so
// that more peers may lie behind it.
func (t *Topology) Incomplete() bool { return t.unlisted > 0 }

// HasFullMeshPeers reports whether some peer cannot take part in a sparse mesh.
func (t *Topology) HasFullMeshPeers() bool { return t.fullMesh > 0 }

// Stale reports whether the topology has changed since the last Rebuild.
func (t *Topology) Stale() bool { return t.changed }

// Rebuild brings Graph up to date. If frames is set, it also reports whether the routes for frames
// have changed, which is expensive.
func (t *Topology) Rebuild(frames bool) (rerouted bool) {
	if !t.changed {
		return false
	}
	prev := t.graph
	t.graph, t.changed = newGraph(t, prev), false
	if !frames || !t.graph.sameRoutes(prev) {
		return frames
	}
	t.graph.frames = prev.frames // the data plane keeps its Routes, which go on filling this cache
	return false
}

// ShortIDs returns the owners of all short IDs. The pointer stays the same until they change.
func (t *Topology) ShortIDs() *ShortIDs { return t.short.current() }

// ResolveShortID picks a new short ID if a peer with a lower name has claimed the local peer's ID,
// and reports whether it did. If no ID is free, the caller should retry after a peer has left.
func (t *Topology) ResolveShortID() bool {
	id, ok := t.OtherShortID(t.self, t.Own().ShortID)
	if ok {
		t.SetOwn(func(own *Entry) { own.ShortID = id })
	}
	return ok
}

// OtherShortID returns a free short ID for a peer whose claimed ID belongs to another peer. The result ok
// is false if the claim is valid, or if no ID is free.
func (t *Topology) OtherShortID(name peer.Name, claimed peer.ShortID) (id peer.ShortID, ok bool) {
	if owner, taken := t.short.owner(claimed); !taken || owner == name {
		return 0, false
	}
	return t.short.choose()
}

// Put stores e without checking versions or limits.
func (t *Topology) Put(e *Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i, known := find(t.names, e.Name)
	var old *Entry
	if known {
		old = t.entries[i]
		t.count(old, -1)
		t.entries[i] = e
	} else {
		t.unshareNames()
		t.names, t.entries = slices.Insert(t.names, i, e.Name), slices.Insert(t.entries, i, e)
	}
	t.count(e, 1)
	t.short.replace(old, e)
	t.changed = true
}

// count adds an entry to the totals if n is 1, and subtracts it if n is -1.
func (t *Topology) count(e *Entry, n int) {
	t.digest ^= e.hash()
	t.listBytes += n * e.longBytes()
	if e.HasDetails() {
		t.detailed += n
	}
	if delete(t.impaired, e.Name); n > 0 && e.Details.has(detailsSilent|detailsFallbacks) {
		t.impaired[e.Name] = true
	}

	delete(t.leaves, e.Name)
	if n > 0 && e.Details.Leaf() {
		t.leaves[e.Name] = true
	}

	if e.Conns == "" {
		t.unlisted += n
	} else if !e.Details.Sparse() {
		t.fullMesh += n
	}
}

// shareNames returns the names for use in a Graph. The next change copies them first.
func (t *Topology) shareNames() []peer.Name {
	t.shared = true
	return t.names
}

func (t *Topology) unshareNames() {
	if t.shared {
		t.names, t.shared = slices.Clone(t.names), false
	}
}

func (t *Topology) drop(e *Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i, known := find(t.names, e.Name)
	if !known {
		return
	}
	t.unshareNames()
	t.names, t.entries = slices.Delete(t.names, i, i+1), slices.Delete(t.entries, i, i+1)
	t.count(e, -1)
	t.short.remove(e)
	t.quota.gone(e.Name)
	t.changed = true
}

// SetOwn replaces the local peer's entry with a copy that has the next version and was modified by
// change.
func (t *Topology) SetOwn(change func(e *Entry)) {
	e := t.Own().clone()
	e.Version++
	change(e)
	t.Put(e)
}

// Hold protects a neighbour from Collect until Release is called.
func (t *Topology) Hold(name peer.Name) { t.refs[name]++ }

// Release undoes one call of Hold.
func (t *Topology) Release(name peer.Name) {
	t.refs[name]--
	if t.refs[name] <= 0 {
		delete(t.refs, name)
	}
}

// Unreachable reports whether the last Rebuild found no route to a peer that is not held. Collect will
// remove such a peer, unless an entry that lists it arrives first. A peer that was added since the last
// Rebuild counts as reachable.
func (t *Topology) Unreachable(name peer.Name) bool {
	p, known := t.graph.number(name)
	return known && t.graph.listed().dist[p] < 0 && t.refs[name] == 0
}

// Collect removes and returns the peers that are unreachable in g and not held. g must be up to
// date.
func (t *Topology) Collect(g *Graph) (gone []*Entry) {
	reached := g.listed().reached()
	for i, e := range g.entries {
		if !reached[i] && t.refs[e.Name] == 0 && t.Entry(e.Name) == e {
			t.drop(e)
			gone = append(gone, e)
		}
	}
	return gone
}

// newGraph returns a snapshot of t. prev is an earlier snapshot or nil.
func newGraph(t *Topology, prev *Graph) *Graph {
	g := buildGraph(t.self, t.shareNames(), slices.Clone(t.entries), slices.Sorted(maps.Keys(t.leaves)), prev)
	g.impaired = slices.Collect(maps.Keys(t.impaired))
	return g
}

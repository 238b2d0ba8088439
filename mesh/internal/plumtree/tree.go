// Package plumtree spreads topology updates through the mesh.
//
// Between peers that support deltas it implements Plumtree (Leitão, Pereira and Rodrigues, "Epidemic
// Broadcast Trees", 2007) with anti-entropy:
//
//   - Eager push. A peer forwards new entries immediately over a few eager links. A link that
//     delivers mostly redundant entries is pruned and becomes lazy. When too few eager links remain,
//     a lazy link is grafted.
//   - Lazy push. Where the paper announces individual messages, peers compare one digest of the whole
//     topology, after changes and periodically. If the digests differ, one side sends its versions,
//     and the other side responds with newer entries and requests the entries that it lacks.
//
// Anti-entropy leaves out unreachable peers. Each peer removes them at a different moment and keeps no
// tombstones, so the peers would otherwise keep returning dead peers to each other.
//
// An entry that replaces an earlier version travels as a patch, which holds only the connections that
// have changed. A neighbour to whose version the patch does not apply requests the whole entry.
//
// Overload slows the updates down without multiplying them: all pauses grow with the local lag, and the entries
// for a neighbour that is behind wait in its outbox, where newer versions replace them.
//
// A leaf gets all updates from both of its neighbours, forwards none of them, and rarely compares digests.
//
// Neighbours that speak only Weave Net's protocol get its updates instead: new entries and,
// periodically, the whole topology go to a random subset of them.
package plumtree

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A Tree sends and receives the topology updates of one peer. Its methods must be called on the loop
// unless they say otherwise.
type Tree struct {
	// Counters counts topology messages. Dropped counts entries that exceeded the topology's limits.
	Counters sendq.Counters
	// OnChange is called on the loop after an update from a neighbour has changed the topology.
	OnChange func(m topology.MergeResult, from peer.Name, now time.Time)
	// Urgent is called on the loop for each accepted entry, and reports whether the entry must be
	// forwarded without waiting for the next batch.
	Urgent func(e *topology.Entry, from peer.Name, now time.Time) bool
	// Lag returns how late the local process has been running recently. The default returns 0.
	Lag func() time.Duration

	loop     *loop.Loop
	topo     *topology.Topology
	self     peer.Name
	leaf     bool          // the local peer is a leaf
	interval time.Duration // of anti-entropy
	links    linkSet

	pending    map[peer.Name]struct{} // peers to include in the next announcement
	announced  topology.ConnList      // the local peer's connections in the last announcement
	limiter    ratelimit.Limiter      // of announcements
	changedAt  time.Time              // when the topology last changed
	comparedAt time.Time              // when a full version list was last sent

	rushes ratelimit.Limiter // of urgent entries that are forwarded

	announcing, digesting, flushing loop.Task
}

// New returns a Tree without links. interval is how often the caller will call AntiEntropy.
func New(l *loop.Loop, topo *topology.Topology, interval time.Duration) *Tree {
	t := &Tree{
		loop: l, topo: topo, self: topo.Own().Name, leaf: topo.Own().Details.Leaf(), interval: interval, links: linkSet{},
		pending: map[peer.Name]struct{}{}, limiter: ratelimit.Limiter{Burst: announceBurst},
		rushes: ratelimit.Limiter{Interval: rushInterval, Burst: rushBurst},
		Lag:    func() time.Duration { return 0 },
	}
	t.announcing.Run, t.digesting.Run, t.flushing.Run = t.sendAnnouncement, t.compareDigests, t.flush
	return t
}

// Tasks returns the tasks that the loop must run.
func (t *Tree) Tasks() []*loop.Task { return []*loop.Task{&t.announcing, &t.digesting, &t.flushing} }

// Add starts exchanging updates over a link. If fresh is set, the neighbour was unreachable until now
// or has restarted, so the two topologies are synchronized immediately.
func (t *Tree) Add(l *Link, fresh bool) {
	t.links[l.name] = l
	switch {
	case l.delta && (fresh || l.leaf || t.leaf):
		l.graft()
		if t.topo.Size() >= topology.LargeMesh { // tells the newcomer at once that it must be patient
			t.rush(t.topo.Own(), func(to *Link) bool { return to == l })
		}
		l.send(wire.DigestMessage(t.topo.Digest()))
	case l.delta && t.links.countEager()-t.eagerHubs() < MinEager:
		l.graft()
	case fresh:
		l.out.AddTopology(nil)
		t.flushSoon()
	}
}

// eagerHubs counts the eager links to peers with far more connections, such as the entry points of a
// mesh that is starting. Those peers are the first to be overloaded, so updates need other ways too.
func (t *Tree) eagerHubs() (n int) {
	for name, l := range t.links {
		if l.Eager() && !l.leaf && t.topo.Entry(name).Conns.Len() > max(topology.LargeMesh, 4*len(t.links)) {
			n++
		}
	}
	return n
}

// Remove stops sending updates over a link.
func (t *Tree) Remove(l *Link) {
	delete(t.links, l.name)
	t.links.replace(l)
}

// SetStalled records whether a neighbour has stopped responding, and grafts a link in its place.
func (t *Tree) SetStalled(l *Link, stalled bool) {
	l.stalled = stalled
	t.links.replace(l)
}

// PathFailed grafts the link to a neighbour that may be cut off. The neighbour's connections will resume
// one by one, as TCP's backoff allows, and the first of them then delivers all missed updates.
func (t *Tree) PathFailed(l *Link) {
	if l.delta && !l.Eager() && l.Congestion() == 0 {
		l.graft()
	}
}

// AnnounceNow sends the local entry as an urgent entry to all neighbours that support deltas.
// Weave Net peers get it with the next announcement.
func (t *Tree) AnnounceNow() { t.rush(t.topo.Own(), func(*Link) bool { return true }) }

// Repeat queues entries that no peer may miss for all links, including the lazy links. A large mesh needs
// this because it rarely compares digests while peers come and go.
func (t *Tree) Repeat(names []peer.Name) {
	if t.topo.Size() < topology.LargeMesh {
		return
	}
	changes := topology.Whole(names)
	for _, l := range t.links {
		if l.delta && !l.stalled {
			l.out.AddTopology(changes)
		}
	}
	t.flushSoon()
}

// rush sends an urgent entry over the chosen links, normally at once and in a message of its own.
//
// Overload is the usual cause of urgent entries, so they must not add to it. While the process lags or a
// neighbour is behind, they join the next batch, which is brought forward. A link that frames have congested
// gets them only as ordinary updates.
func (t *Tree) rush(e *topology.Entry, chosen func(*Link) bool) {
	msg, _ := wire.AppendDelta(nil, []*topology.Entry{e}, nil)
	whole, backoff := topology.Whole([]peer.Name{e.Name}), t.Backoff()
	leaving := e.Name == t.self && e.Details.Left() // there will be no next batch

	for _, l := range t.links {
		if !l.delta || !chosen(l) {
			continue
		}

		switch {
		case l.Congestion() > 0:
			if l.Eager() {
				l.out.AddTopology(whole)
				t.flushSoon()
			}
		case leaving || (backoff < minBatchLag && !l.Behind()):
			t.Counters.CountSent(len(msg))
			l.send(msg)
		default:
			l.out.AddTopology(whole)
			t.flushing.Throttle(backoff / 2)
		}
	}
}

// Announce schedules an update with the local entry and the entry of the named peer.
func (t *Tree) Announce(now time.Time, name peer.Name) {
	t.pending[name] = struct{}{}
	t.announcing.Schedule(t.limiter.Next(now.Add(announceDelay)))
	t.digestSoon(now)
}

func (t *Tree) sendAnnouncement(now time.Time) {
	t.limiter.Interval = announceInterval(t.topo.Size()) + 2*t.Backoff()
	if !t.limiter.Allow(now) {
		t.announcing.Schedule(t.limiter.Next(now))
		return
	}
	delete(t.pending, t.self)
	others := topology.Whole(slices.Collect(maps.Keys(t.pending)))
	t.push(t.self, append(others, topology.Change{Name: t.self, Base: t.announced}))
	t.announced = t.topo.Own().Conns
	clear(t.pending)
}

// push queues changes for the eager links and for some legacy neighbours, except the neighbour from.
func (t *Tree) push(from peer.Name, changes []topology.Change) {
	if len(changes) == 0 {
		return
	}
	legacy := t.legacyTargets(from)
	for name, l := range t.links {
		if name != from && (l.delta && l.Eager() || !l.delta && slices.Contains(legacy, name)) {
			l.out.AddTopology(changes)
		}
	}
	t.flushSoon()
}

// legacyTargets picks gossip targets as Weave Net does. It skips the work if no neighbour needs it.
func (t *Tree) legacyTargets(except peer.Name) []peer.Name {
	if !t.links.hasLegacy() {
		return nil
	}
	return t.topo.Graph().GossipTargets(except, rand.IntN)
}

func (t *Tree) flushSoon() {
	t.flushing.Throttle(flushInterval(t.topo.Size()) + t.Backoff()/2)
}

// Backoff returns how much longer to batch because the process or its line is overloaded. Late updates make
// digests differ, and repairing the difference would send the same entries twice.
func (t *Tree) Backoff() time.Duration {
	lag := t.Lag()
	if t.topo.Size() < topology.LargeMesh && lag < smallMeshLag {
		return 0
	}
	return lag
}

// flush releases the queued entries. A congested link gets them less often, so that newer versions replace
// older versions in the queue. Otherwise the news of paths that congestion takes down would keep them down.
func (t *Tree) flush(now time.Time) {
	for _, l := range t.links {
		if due := l.flushedAt.Add(congestedPause * l.Congestion()); due.After(now) {
			t.flushing.Schedule(now.Add(min(due.Sub(now), time.Second)))
		} else if l.out.FlushTopology() {
			l.flushedAt = now
		}
	}
}

// AntiEntropy sends a digest to some neighbours, and the whole topology to some legacy neighbours.
func (t *Tree) AntiEntropy() {
	if t.leaf {
		return
	}

	t.sendDigests()
	for _, name := range t.legacyTargets(t.self) {
		if l := t.links[name]; l != nil && !l.delta {
			l.out.AddTopology(nil)
			t.flushSoon()
		}
	}
}

func (t *Tree) digestSoon(now time.Time) {
	t.changedAt = now
	t.digesting.Schedule(now.Add(t.settleTime()))
}

// settleTime returns how long after the last change the updates should have reached all peers.
func (t *Tree) settleTime() time.Duration { return digestDelay + 2*t.Backoff() }

// compareDigests sends digests once the topology has stopped changing. Until then digests differ anyway,
// so only a small mesh, where the comparison is cheap, sends them meanwhile.
func (t *Tree) compareDigests(now time.Time) {
	quiet := t.changedAt.Add(t.settleTime())
	if !quiet.After(now) || t.topo.Size() < topology.LargeMesh {
		t.sendDigests()
	}
	if quiet.After(now) {
		// Any sooner, and the neighbours would ignore the digest because they have just responded.
		t.digesting.Schedule(now.Add(max(quiet.Sub(now), versionsPause) + 2*t.Backoff()))
	}
}

func (t *Tree) sendDigests() {
	// Weave Net relays entries without their details, and digests do not reveal the difference.
	missing := t.topo.WithoutDetails()
	for _, l := range t.links.sampleDelta(digestFanout) {
		t.sendDigest(l, missing)
	}
}

// Compare sends a digest over a link that AntiEntropy leaves out.
func (t *Tree) Compare(l *Link) {
	if l.delta {
		t.sendDigest(l, t.topo.WithoutDetails())
	}
}

func (t *Tree) sendDigest(l *Link, missing []peer.Name) {
	if l.Behind() { // the digests would differ by the entries that are waiting
		return
	}

	l.send(wire.DigestMessage(t.topo.Digest()))
	if len(missing) > 0 {
		l.send(wire.DetailsMessage(missing))
	}
}

// Encoder returns the function with which the writer of a link's connection encodes queued entries.
// Neither Encoder nor its result needs the loop.
func (t *Tree) Encoder(l *Link) func(sendq.Work, *[]byte, func([]byte) error) error {
	return func(w sendq.Work, scratch *[]byte, emit func([]byte) error) error {
		entries, bases := t.topo.Changed(w.Topology)
		if w.All {
			entries = t.topo.Entries()
		}
		for len(entries) > 0 {
			var msg []byte
			if l.delta {
				var patchable []topology.ConnList
				if !w.All {
					patchable = bases[len(bases)-len(entries):]
				}
				*scratch, entries = wire.AppendDelta((*scratch)[:0], entries, patchable)
				msg = *scratch
			} else {
				msg, entries = wire.UpdateMessage(t.self, entries)
			}
			t.Counters.CountSent(len(msg))
			if err := emit(msg); err != nil {
				return err
			}
		}
		return nil
	}
}

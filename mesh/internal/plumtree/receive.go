package plumtree

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// ReceiveUpdate handles a topology update in Weave Net's format. It must be called from the
// connection's reader, not on the loop. An error means that the update is malformed.
func (t *Tree) ReceiveUpdate(l *Link, payload []byte) error {
	return t.receiveEntries(l, payload, func(b []byte, known func(peer.Name) *topology.Entry) (got wire.Entries, err error) {
		got.Fresh, got.Old, err = wire.DecodeUpdate(b, known)
		return got, err
	})
}

// ReceiveDelta handles a delta message, and ignores kinds that it does not know. It must be called
// from the connection's reader, not on the loop. An error means that the message is malformed.
func (t *Tree) ReceiveDelta(l *Link, kind byte, body []byte) error {
	// Even an empty list makes us read and send the whole topology, so lists are rate-limited. A
	// well-behaved neighbour sends at most one list per versionsPause.
	if (kind == wire.DeltaVersions || kind == wire.DeltaKnown) && !l.comparisons.Allow(time.Now()) {
		return nil
	}
	switch kind {
	case wire.DeltaEntries:
		return t.receiveEntries(l, body, wire.ParseEntries)
	case wire.DeltaDigest:
		digest, err := wire.ParseDigest(body)
		if err == nil && digest != t.topo.Digest() {
			<-t.loop.Do(func() { t.sendVersions(l, time.Now()) })
		}
		return err
	case wire.DeltaVersions:
		stamps, err := wire.ParseStamps(body)
		if err == nil {
			ours, theirs := t.topo.CompareVersions(stamps)
			t.reconcile(l, ours, theirs)
		}
		return err
	case wire.DeltaKnown:
		names, err := wire.ParseNames(body)
		if err == nil {
			ours, theirs := t.topo.CompareNames(names)
			t.reconcile(l, ours, theirs)
		}
		return err
	case wire.DeltaWant:
		names, err := wire.ParseNames(body)
		t.reconcile(l, slices.DeleteFunc(names, func(n peer.Name) bool { return t.topo.Entry(n) == nil }), nil)
		return err
	case wire.DeltaDetails:
		names, err := wire.ParseNames(body)
		t.reconcile(l, slices.DeleteFunc(names, func(n peer.Name) bool {
			e := t.topo.Entry(n)
			return e == nil || !e.HasDetails()
		}), nil)
		return err
	case wire.DeltaEager:
		<-t.loop.Do(l.setEager)
	case wire.DeltaLazy:
		<-t.loop.Do(func() {
			l.eager.Store(false)
			t.links.replace(l)
		})
	}
	return nil
}

// decoder is the signature of the parsers for both formats of topology entries.
type decoder func([]byte, func(peer.Name) *topology.Entry) (wire.Entries, error)

// receiveEntries decodes on the reader's goroutine, so that connections decode in parallel, and then
// merges on the loop.
func (t *Tree) receiveEntries(l *Link, b []byte, decode decoder) error {
	t.Counters.CountReceived(len(b))
	got, err := decode(b, func(name peer.Name) *topology.Entry {
		if name == t.self {
			return nil // reports about the local peer are always decoded, because Merge must see them
		}
		return t.topo.Entry(name)
	})
	if err != nil {
		return err
	}
	if len(got.Fresh)+len(got.Old) > 0 {
		<-t.loop.Do(func() { t.merge(l, got.Fresh, got.Old, time.Now()) })
	}
	t.reconcile(l, nil, t.unknownVersions(got.Missed))
	return nil
}

// unknownVersions returns the names in stamps, except for the local peer's own announcements.
func (t *Tree) unknownVersions(stamps []topology.Stamp) (names []peer.Name) {
	for _, s := range stamps {
		if own := t.topo.Own(); s.Name != own.Name || s.UID != own.UID || s.Version > own.Version {
			names = append(names, s.Name)
		}
	}
	return names
}

// merge applies an update and forwards the new entries. old lists the entries that were not decoded.
func (t *Tree) merge(l *Link, entries []*topology.Entry, old []topology.Stamp, now time.Time) {
	size := t.topo.Size()
	m := t.topo.Merge(entries, l.name)
	t.topo.Corroborate(old, l.name)
	t.Counters.Dropped.Add(uint64(m.Dropped))
	if m.Forged != nil {
		t.topo.RaiseAbove(m.Forged)
	}
	overtaken := m.Foreign != nil || m.Forged != nil
	if overtaken {
		t.Announce(now, t.self)
	}
	for _, e := range m.Stale {
		old = append(old, topology.Stamp{Name: e.Name, UID: e.UID, Version: e.Version})
	}
	l.out.OmitTopology(t.topo.Covered(old))
	t.links.prune(l, len(m.Accepted), len(old))
	if len(m.Accepted) == 0 && !overtaken && t.topo.Size() == size {
		return
	}
	for _, e := range m.Accepted {
		if t.Urgent(e, l.name, now) && !t.leaf && t.rushes.Allow(now) {
			t.forwardUrgent(l, e)
		}
	}
	if !t.leaf {
		t.push(l.name, m.Changes)
		t.digestSoon(now)
	}
	t.OnChange(m, l.name, now)
}

// forwardUrgent sends an entry over the eager links, and to any neighbours that it lists as suspects.
// Pruning can split the eager links into islands, and an urgent entry cannot wait for digests to bridge
// them, so it takes a few lazy links as well.
func (t *Tree) forwardUrgent(from *Link, e *topology.Entry) {
	suspects := e.Details.Profile().Suspects
	for _, s := range suspects { // a refutation that overtook the accusation was not treated as urgent
		if newer := t.topo.Entry(s.Name); newer != nil && newer.Version > s.Version && t.rushes.Allow(time.Now()) {
			t.rush(newer, func(l *Link) bool { return l != from })
		}
	}
	lazy := 0
	t.rush(e, func(l *Link) bool {
		if l != from && !l.Eager() && !l.stalled && lazy < urgentLazy {
			lazy++
			return true
		}
		return l != from && (l.Eager() || slices.ContainsFunc(suspects, func(s topology.Stamp) bool { return s.Name == l.name }))
	})
}

// sendVersions responds to a digest that differs from ours. While updates are spreading, digests
// always differ and most newer versions are already on their way. In that case only the names of the
// known peers are sent, and a full version list follows at most once per anti-entropy interval.
func (t *Tree) sendVersions(l *Link, now time.Time) {
	if t.links[l.name] != l || now.Sub(l.versionsAt) < versionsPause+congestedPause*l.Congestion() {
		return
	}
	l.versionsAt = now

	entries := slices.DeleteFunc(t.topo.Entries(), func(e *topology.Entry) bool { return t.topo.Unreachable(e.Name) })
	if now.Sub(t.changedAt) < t.settleTime() && now.Sub(t.comparedAt) < t.interval {
		l.send(wire.KnownMessage(entries))
		return
	}
	t.comparedAt = now
	l.send(wire.VersionsMessage(entries))
}

// reconcile sends the entries named in ours and requests the entries named in theirs.
func (t *Tree) reconcile(l *Link, ours, theirs []peer.Name) {
	if len(ours) > 0 {
		<-t.loop.Do(func() { t.Send(l, ours) })
	}
	if len(theirs) > 0 {
		l.send(wire.WantMessage(theirs))
	}
}

// Send queues the entries of the named peers for one link, except for unreachable peers.
func (t *Tree) Send(l *Link, names []peer.Name) {
	names = slices.DeleteFunc(names, t.topo.Unreachable)
	if len(names) == 0 {
		return
	}

	l.out.AddTopology(topology.Whole(names))
	t.flushSoon()
}

package topology

import "github.com/overweave/overweave/mesh/peer"

// MergeResult describes the effect of an update.
type MergeResult struct {
	Accepted []*Entry // entries that were stored
	Changes  []Change // for each accepted entry, the change to pass on
	Stale    []*Entry // entries that were already known
	Dropped  int      // entries that exceeded the limits
	Foreign  *Entry   // an entry with our name and another UID, which our version had to overtake
	Forged   *Entry   // an entry with our name and UID, and a version that we never used

	Resubscribed bool // a peer has joined or left channels
}

// Merge applies an update from a neighbour, within the limits.
func (t *Topology) Merge(update []*Entry, from peer.Name) (m MergeResult) {
	created := t.addUnknown(update, from)
	m.Accepted, m.Changes = make([]*Entry, 0, len(update)), make([]Change, 0, len(update))
	for _, e := range update {
		old := t.lookup(e.Name)
		t.quota.heard(e.Name, from)
		switch {
		case e.Version >= MaxVersion:
		case old == nil:
			m.Dropped++
		case e.Name == t.self:
			t.checkOwnReport(e, &m)
		case created[e.Name] == e:
			m.Accepted, m.Changes = append(m.Accepted, e), append(m.Changes, Change{Name: e.Name})
		case !e.Supersedes(old):
			m.Stale = append(m.Stale, e)
		case t.hasRoomFor(e, old):
			e.inherit(old)
			m.Resubscribed = m.Resubscribed || e.changesChannels(old)
			t.Put(e)
			m.Accepted, m.Changes = append(m.Accepted, e), append(m.Changes, Change{e.Name, old.Conns})
		default:
			m.Dropped++
		}
	}
	return m
}

// checkOwnReport handles a received entry that has the local peer's name. An entry with another UID
// usually stems from before a restart, and must be overtaken so that other peers accept ours.
func (t *Topology) checkOwnReport(e *Entry, m *MergeResult) {
	switch own := t.Own(); {
	case e.UID != own.UID && e.Version >= own.Version:
		m.Foreign = e
		t.RaiseAbove(e)
	case e.UID == own.UID && e.Version > own.Version:
		m.Forged = e
	}
}

// RaiseAbove raises the local peer's version above the version of e.
func (t *Topology) RaiseAbove(e *Entry) {
	t.SetOwn(func(own *Entry) { own.Version = e.Version + 1 })
}

// addUnknown adds the peers of an update that are not known yet, within the limits, and returns the
// entries it stored. Peers that appear only in connection lists get placeholders.
func (t *Topology) addUnknown(update []*Entry, from peer.Name) map[peer.Name]*Entry {
	var created map[peer.Name]*Entry
	for _, e := range update {
		if e.Version < MaxVersion && t.lookup(e.Name) == nil && t.admit(e, from) {
			if created == nil {
				created = map[peer.Name]*Entry{}
			}
			created[e.Name] = e
		}
	}
	for _, e := range update {
		for rest := e.Conns; len(rest) > 0 && len(t.entries) < OpenPeers; {
			c, next, ok := nextConn(rest)
			if !ok {
				break
			}
			if t.lookup(c.Remote) == nil {
				t.Put(&Entry{Name: c.Remote})
			}
			rest = next
		}
	}
	return created
}

// Corroborate records that a neighbour has also reported the peers of these stamps.
func (t *Topology) Corroborate(stamps []Stamp, from peer.Name) {
	for _, s := range stamps {
		t.quota.heard(s.Name, from)
	}
}

// admit adds the entry of a new peer that the neighbour from has reported, if the limits allow it.
func (t *Topology) admit(e *Entry, from peer.Name) bool {
	if t.Size() >= MaxPeers-reservedPeers || !t.hasRoomFor(e, nil) {
		return false
	}
	if t.Size() >= OpenPeers {
		if t.quota.count[from] >= peersPerNeighbour && len(t.refs) > 1 { // a sole neighbour competes with nobody
			return false
		}
		t.quota.soleReporter[e.Name] = from
		t.quota.count[from]++
	}
	t.Put(e)
	return true
}

// hasRoomFor reports whether e's connection list fits once it replaces the list of old, which may
// be nil.
func (t *Topology) hasRoomFor(e, old *Entry) bool {
	bytes := t.listBytes + e.longBytes()
	if old != nil {
		bytes -= old.longBytes()
	}
	return bytes <= maxListBytes || e.longBytes() == 0
}

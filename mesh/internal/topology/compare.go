package topology

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// Covered returns the peers whose stamp is at least as new as the local entry.
func (t *Topology) Covered(stamps []Stamp) (names []peer.Name) {
	for _, s := range stamps {
		if have := t.Entry(s.Name); have != nil && s.covers(have) {
			names = append(names, s.Name)
		}
	}
	return names
}

// CompareVersions compares the topology with a neighbour's stamps, which must be sorted by name and
// unique. It returns the peers whose entry is newer here, and the peers whose entry is newer at the
// neighbour.
func (t *Topology) CompareVersions(theirs []Stamp) (send, want []peer.Name) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, e := range t.entries {
		for len(theirs) > 0 && theirs[0].Name < e.Name {
			want, theirs = append(want, theirs[0].Name), theirs[1:]
		}
		if len(theirs) == 0 || theirs[0].Name != e.Name {
			send = append(send, e.Name)
			continue
		}
		s := theirs[0]
		theirs = theirs[1:]
		if !s.covers(e) {
			send = append(send, e.Name)
		} else if s != (Stamp{e.Name, e.UID, e.Version}) {
			want = append(want, e.Name)
		}
	}
	for _, s := range theirs {
		want = append(want, s.Name)
	}
	return send, want
}

// CompareNames compares the topology with the names that a neighbour knows. It returns the peers
// that only this side knows, and the peers that only the neighbour knows. Entries without connections
// count as unknown, because they stem from a handshake or from another peer's list.
func (t *Topology) CompareNames(theirs []peer.Name) (send, want []peer.Name) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	slices.Sort(theirs)
	theirs = slices.Compact(theirs)
	for _, e := range t.entries {
		for len(theirs) > 0 && theirs[0] < e.Name {
			want, theirs = append(want, theirs[0]), theirs[1:]
		}
		listed := len(theirs) > 0 && theirs[0] == e.Name
		if listed {
			theirs = theirs[1:]
		}
		switch {
		case listed && e.Conns == "":
			want = append(want, e.Name)
		case !listed && e.Conns != "":
			send = append(send, e.Name)
		}
	}
	return send, append(want, theirs...)
}

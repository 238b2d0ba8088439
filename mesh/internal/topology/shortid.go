package topology

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

const shortIDTries = 10

// shortTable maps short IDs to their owners (section 1.4 of docs/protocol/weavenet-mesh.md). When
// several peers claim the same ID, the peer with the lowest name owns it. A shortTable is not safe
// for concurrent use.
type shortTable struct {
	owners        map[peer.ShortID]peer.Name   // 0: free, but used before
	others        map[peer.ShortID][]peer.Name // other peers that claim it
	invalidations int                          // how often a mapping that may be cached has changed
	snapshot      *ShortIDs                    // nil after a change
	pick          func(n int) int              // random, in [0, n)
}

func newShortTable(pick func(n int) int) *shortTable {
	return &shortTable{owners: map[peer.ShortID]peer.Name{}, others: map[peer.ShortID][]peer.Name{}, pick: pick}
}

// owner returns the owner of a short ID.
func (t *shortTable) owner(id peer.ShortID) (peer.Name, bool) {
	owner := t.owners[id]
	return owner, owner != 0
}

// replace updates the table when e replaces old, which is nil for a new peer. Most updates leave
// the short ID alone, and they must not invalidate the snapshot.
func (t *shortTable) replace(old, e *Entry) {
	if old != nil {
		if old.HasShortID == e.HasShortID && old.ShortID == e.ShortID {
			return
		}
		t.remove(old)
	}
	t.add(e)
}

// add records a peer's claim to its short ID.
func (t *shortTable) add(e *Entry) {
	if !e.HasShortID {
		return
	}
	t.snapshot = nil
	id := e.ShortID
	owner, used := t.owners[id]
	switch {
	case !used:
		t.owners[id] = e.Name
	case owner == 0:
		t.owners[id] = e.Name
		t.invalidations++
	case owner > e.Name:
		t.others[id] = append(t.others[id], owner)
		t.owners[id] = e.Name
		t.invalidations++
	default:
		t.others[id] = append(t.others[id], e.Name)
	}
}

// remove withdraws the claim of a peer that has left, or changes its ID.
func (t *shortTable) remove(e *Entry) {
	owner, used := t.owners[e.ShortID]
	if !e.HasShortID || !used {
		return
	}
	t.snapshot = nil
	if owner != e.Name {
		t.withdraw(e.ShortID, e.Name)
		return
	}
	t.owners[e.ShortID] = 0
	if others := t.others[e.ShortID]; len(others) > 0 {
		next := slices.Min(others)
		t.withdraw(e.ShortID, next)
		t.owners[e.ShortID] = next
		t.invalidations++
	}
}

// withdraw removes a peer from the losing claimants of an ID.
func (t *shortTable) withdraw(id peer.ShortID, name peer.Name) {
	left := slices.DeleteFunc(t.others[id], func(n peer.Name) bool { return n == name })
	t.others[id] = left
	if len(left) == 0 {
		delete(t.others, id)
	}
}

// choose returns a random free ID, or false if all IDs are taken.
func (t *shortTable) choose() (id peer.ShortID, ok bool) {
	const n = int(peer.MaxShortID) + 1
	for range shortIDTries {
		id := peer.ShortID(t.pick(n))
		if _, taken := t.owner(id); !taken {
			return id, true
		}
	}
	var free []peer.ShortID
	for i := range n {
		if _, taken := t.owner(peer.ShortID(i)); !taken {
			free = append(free, peer.ShortID(i))
		}
	}
	if len(free) == 0 {
		return 0, false
	}
	return free[t.pick(len(free))], true
}

// ShortIDs is an immutable snapshot of the owners of short IDs.
type ShortIDs struct {
	byID   map[peer.ShortID]peer.Name
	byName map[peer.Name]peer.ShortID
}

// current returns a snapshot. The pointer stays the same until the table changes.
func (t *shortTable) current() *ShortIDs {
	if t.snapshot != nil {
		return t.snapshot
	}
	ids := &ShortIDs{byID: map[peer.ShortID]peer.Name{}, byName: map[peer.Name]peer.ShortID{}}
	for id, owner := range t.owners {
		if owner != 0 {
			ids.byID[id], ids.byName[owner] = owner, id
		}
	}
	t.snapshot = ids
	return ids
}

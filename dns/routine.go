package dns

import (
	"slices"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/presence"
)

// This file tells the new names of a starting workload, which a leaf may get some seconds late, from the
// changes that make a leaf's table wrong until they arrive.

// newUpdate is like newDelta for entries that have just been merged into the table. It also determines
// whether they can wait. The caller must not hold t.mu.
func (t *Table) newUpdate(at int64, entries []Entry) gossip.Data {
	return newDeferrableDelta(at, entries, t.areRoutine(entries))
}

func (t *Table) areRoutine(entries []Entry) bool {
	// A large update is worth a message of its own, and examining it would stall the writers.
	if len(entries) > batchSize {
		return false
	}

	t.mu.RLock()
	defer t.mu.RUnlock()
	return !slices.ContainsFunc(entries, t.recs.isUrgent)
}

// isUrgent reports whether an entry removes, restricts or replaces an address that other peers may be using.
func (r *records) isUrgent(e Entry) bool {
	k := e.key()
	if !e.Live() || e.Version > 0 || isHealthName(k.name) {
		return true
	}

	// The workload has moved to another host, or another workload has taken over its address.
	moved := slices.ContainsFunc(r.addrs[e.Addr], func(rec *record) bool { return rec.Origin != e.Origin })

	return moved || r.tombstones[k.name] > 0 || r.replacesFailed(k) || r.hasWildcardAbove(k.name)
}

// replacesFailed reports whether a name has other addresses, all of which are on failed hosts.
func (r *records) replacesFailed(k key) bool {
	n := r.names[publicName(k.name)]
	if n == nil {
		return false
	}

	failed := false
	for _, rec := range n.live {
		if rec.key == k {
			continue
		}
		if !rec.remembered && !r.left[rec.Origin] && r.presence.Of(rec.Origin).State == presence.Present {
			return false
		}
		failed = true
	}
	return failed
}

// hasWildcardAbove reports whether a wildcard may have answered for a name until now.
func (r *records) hasWildcardAbove(name string) bool {
	for ancestor := range r.above(name) {
		if r.names[wildcardLabel+ancestor] != nil {
			return true
		}
	}
	return false
}

// countTombstone adds change to the number of tombstones of a record's name, if the record is a tombstone.
func (r *records) countTombstone(rec *record, change int) {
	if rec.Live() {
		return
	}

	r.tombstones[rec.key.name] += change
	if r.tombstones[rec.key.name] == 0 {
		delete(r.tombstones, rec.key.name)
	}
}

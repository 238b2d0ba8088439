package dns

import "sync/atomic"

// Status is a snapshot of a [Table]. The counters are cumulative since [New].
type Status struct {
	Domain     string // lower case, with trailing dot
	Live       int    // live entries
	Own        int    // live entries registered by this peer
	Tombstones int    // removed entries
	Parked     int    // entries set aside until their origin joins the mesh; not included above

	Malformed      uint64 // malformed messages
	Skewed         uint64 // messages whose timestamp was off by more than MaxSkew; they were still merged
	BadEntries     uint64 // invalid entries that were dropped
	UnknownOrigin  uint64 // entries dropped because their origin never joined
	Refused        uint64 // entries refused because the table is full
	SelfCorrection uint64 // stale copies of this peer's entries that it corrected
}

type counts struct {
	malformed, skewed, bad, unknown, refused, corrected atomic.Uint64
}

// Status returns a snapshot of the table's state.
func (t *Table) Status() Status {
	t.mu.RLock()
	live, own, all := t.recs.live, t.recs.own, len(t.recs.all)-t.recs.hidden
	t.mu.RUnlock()
	return Status{
		Domain:         t.cfg.Domain,
		Live:           live,
		Own:            own,
		Tombstones:     all - live,
		Parked:         t.pending.size(),
		Malformed:      t.counts.malformed.Load(),
		Skewed:         t.counts.skewed.Load(),
		BadEntries:     t.counts.bad.Load(),
		UnknownOrigin:  t.counts.unknown.Load(),
		Refused:        t.counts.refused.Load(),
		SelfCorrection: t.counts.corrected.Load(),
	}
}

package replica

import (
	"container/heap"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// removalDelay is how long a value stays readable after a peer has reported it dead. The write that
// replaced the value may still be on its way, and the key should not appear to be missing meanwhile.
const removalDelay = 2 * time.Second

// timestampMemory is how long a replica remembers the timestamp of a removed entry if that timestamp is
// in the future. Other peers may still hold the entry, so a new write to the key has to exceed it. Peers
// notice the departure of a writer up to about four minutes apart.
const timestampMemory = 5 * time.Minute

// killRanges marks the entries in the Dead records as dead, and reports whether any of them was live.
func (r *Replica) killRanges(h *history, records []Record, now time.Time) (killed bool) {
	for _, rec := range records {
		if rec.Kind != Dead {
			continue
		}
		for e := range h.live(rec.First, rec.Last) {
			killed = true
			h.kill(e)
			r.expireBy(e, now.Add(removalDelay))
		}
	}
	h.compact()
	return killed
}

// unlink removes an entry from everything except the table and the index.
func (r *Replica) unlink(e *entry) {
	if e.visible() {
		r.values--
	} else if !e.removed {
		r.tombstones--
	}
	if !e.expires.IsZero() {
		heap.Remove(&r.expiries, e.index)
		e.expires = time.Time{}
	}
	e.value = "" // the history refers to e until it is compacted
	e.history.kill(e)
	e.history.compact()
}

func (r *Replica) remove(e *entry, now time.Time) {
	existed := e.visible()
	r.unlink(e)
	if !e.removed && r.inFuture(e) {
		e.removed = true
		r.expireBy(e, now.Add(timestampMemory))
	} else {
		r.entries.delete(e)
	}
	if existed {
		r.visible.delete(e.key)
		r.config.Changed(e.key, true, false)
	}
}

// expireBy makes an entry expire at the given time, unless it expires earlier.
func (r *Replica) expireBy(e *entry, at time.Time) {
	switch {
	case e.expires.IsZero():
		e.expires = at
		heap.Push(&r.expiries, e)
	case at.Before(e.expires):
		e.expires = at
		heap.Fix(&r.expiries, e.index)
	}
}

// Expire removes the values and tombstones that are due. It returns the time of the next expiry, or
// zero if no entry expires.
func (r *Replica) Expire(now time.Time) time.Time {
	for len(r.expiries) > 0 {
		e := r.expiries[0]
		if e.expires.After(now) {
			return e.expires
		}
		if e.visible() && !e.dead {
			r.expired++
		}
		r.remove(e, now)
	}
	return time.Time{}
}

// Expired returns the number of values whose TTL has ended so far.
func (r *Replica) Expired() uint64 { return r.expired }

// A departure records which writes of an ephemeral writer were dead when its owner ceased to be a
// member. These writes stay dead if the owner returns.
type departure struct {
	writer Writer
	dead   intervals
}

func (r *Replica) deadAtDeparture(w Writer) intervals {
	if d := r.departed[w.Owner]; d.writer == w {
		return d.dead
	}
	return nil
}

// PeerGone calls DropAbsent if a peer that has left owns a writer. When many peers leave together, only
// the first call therefore has to examine all writers.
func (r *Replica) PeerGone(name peer.Name, now time.Time) {
	if r.owners[name] > 0 {
		r.DropAbsent(now)
	}
}

// DropAbsent removes the entries of ephemeral writers whose owners are no longer members. It also
// forgets that these entries were seen. Otherwise they would count as dead, and the end of a partition
// would delete them from their owner.
func (r *Replica) DropAbsent(now time.Time) {
	for w, h := range r.ephemeral {
		if r.present(w) {
			continue
		}
		dead := r.deadAtDeparture(w)
		for in, e := range h.walk(1, maxSeq) {
			if e == nil {
				dead.add(in.first, in.last)
			}
		}
		if len(dead) > 0 {
			r.departed[w.Owner] = departure{w, dead}
		}
		for _, e := range slices.Collect(h.live(1, maxSeq)) {
			r.remove(e, now)
		}
		if r.owners[w.Owner]--; r.owners[w.Owner] == 0 {
			delete(r.owners, w.Owner)
		}
		*h.digest -= h.hashRanges(h.seen)
		delete(r.ephemeral, w)
		delete(r.buckets[w.ID%Buckets], w)
	}
}

// expiries is a heap of entries, ordered by expiry.
type expiries []*entry

func (x expiries) Len() int           { return len(x) }
func (x expiries) Less(i, j int) bool { return x[i].expires.Before(x[j].expires) }

func (x expiries) Swap(i, j int) {
	x[i], x[j] = x[j], x[i]
	x[i].index, x[j].index = i, j
}

func (x *expiries) Push(v any) {
	e := v.(*entry)
	e.index = len(*x)
	*x = append(*x, e)
}

func (x *expiries) Pop() any {
	last := len(*x) - 1
	e := (*x)[last]
	(*x)[last], *x = nil, (*x)[:last]
	return e
}

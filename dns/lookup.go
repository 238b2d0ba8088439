package dns

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/near"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// Lookup returns the addresses of name, without duplicates. They are sorted by address, unless
// [Config.Distance] is set. The name is case-insensitive, its trailing dot is optional, and
// wildcards apply. The result ok is false if the name does not exist. A name that only has names
// below it exists but has no addresses. The caller may modify the slice.
func (t *Table) Lookup(name string) (addrs []netip.Addr, ok bool) { return t.LookupFunc(name, nil) }

// LookupFunc is like [Table.Lookup], but considers only the addresses for which usable returns
// true. Unlike filtering the result of Lookup, it falls back to suspect or unhealthy addresses if
// no better address is usable. The function must not call the table. A nil function accepts all
// addresses.
func (t *Table) LookupFunc(name string, usable func(netip.Addr) bool) (addrs []netip.Addr, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.lookup(name, usable)
}

// EntriesOf returns the live entries of a name. Unlike [Table.Lookup], it does not apply wildcards,
// and it does not omit unhealthy addresses or the entries of suspect peers.
func (t *Table) EntriesOf(name string) (entries []Entry) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if n := t.recs.names[lower(fqdn(name))]; n != nil {
		for _, rec := range slices.SortedFunc(slices.Values(n.live), tableOrder) {
			entries = append(entries, rec.public())
		}
	}
	return entries
}

// Reverse returns the name of addr that was chosen with [Table.SetReverse], or else its first name in
// the order of [Table.Entries]. It ignores wildcards.
func (t *Table) Reverse(addr netip.Addr) (name string, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.reverse(addr.Unmap())
}

// Entries returns a copy of all entries, including tombstones. They are sorted by lower-case name,
// origin, owner and address, with wildcards after ordinary host names.
func (t *Table) Entries() []Entry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return withoutAnnotations(t.recs.sorted())
}

// lookup implements [Table.LookupFunc].
func (r *records) lookup(name string, usable func(netip.Addr) bool) (addrs []netip.Addr, ok bool) {
	n := r.find(lower(fqdn(name)))
	if n == nil || len(n.live) == 0 {
		return nil, n != nil
	}
	recs := n.live
	if usable != nil {
		recs = slices.DeleteFunc(slices.Clone(recs), func(rec *record) bool { return !usable(rec.Addr) })
	}

	recs = r.answering(recs)
	if r.distance != nil && len(recs) > 1 {
		recs = r.nearestFirst(recs)
	}

	// The records of one address are adjacent.
	addrs = make([]netip.Addr, 0, len(recs))
	for i, rec := range recs {
		if i == 0 || rec.Addr != recs[i-1].Addr {
			addrs = append(addrs, rec.Addr)
		}
	}
	return addrs, true
}

// nearestFirst returns one of the given records for each address, in the order for a client. Most clients use
// the first address, so an address that is not healthy comes last, however near it is. recs must be sorted by address.
func (r *records) nearestFirst(recs []*record) []*record {
	unique := make([]*record, 0, len(recs))
	for _, rec := range recs {
		last := len(unique) - 1
		switch {
		case last < 0 || unique[last].Addr != rec.Addr:
			unique = append(unique, rec)
		case rec.health < unique[last].health:
			unique[last] = rec
		}
	}

	// The caller may measure each peer that we ask about, which is pointless without a choice.
	distance := func(*record) time.Duration { return 0 }
	if hasSeveralOrigins(unique) {
		distances := map[peer.Name]time.Duration{}
		distance = func(rec *record) time.Duration {
			d, known := distances[rec.Origin]
			if !known {
				d = r.distance(rec.Origin)
				distances[rec.Origin] = d
			}
			return d
		}
	}

	healthy := 0
	for i, rec := range unique {
		if rec.health == Healthy {
			unique[healthy], unique[i] = rec, unique[healthy]
			healthy++
		}
	}

	near.Sort(unique[:healthy], distance)
	near.Sort(unique[healthy:], distance)
	return unique
}

func hasSeveralOrigins(recs []*record) bool {
	for _, rec := range recs {
		if rec.Origin != recs[0].Origin {
			return true
		}
	}
	return false
}

// An originState ranks the origins of a name. Lower is better.
type originState uint8

const (
	originAlive    originState = iota
	originDetached             // its addresses work, but it could not have withdrawn them
	originSuspect
	originLeft
	originNone // the state of a group without addresses
)

// rank returns the state of an origin. Its presence matters only if it shares the name with other origins.
func (r *records) rank(origin peer.Name, shared bool) originState {
	state := presence.Present
	if shared && origin != r.self {
		state = r.presence.Of(origin).State
	}

	switch {
	case state == presence.Forwarding:
		return originAlive
	case state == presence.Detached:
		return originDetached
	case r.left[origin]:
		return originLeft
	case state == presence.Present:
		return originAlive
	}
	return originSuspect
}

// ranks returns the state of each record's origin. Finding out a presence takes much longer than the rest of a
// record's lookup, so each origin is ranked only once.
func (r *records) ranks(recs []*record) []originState {
	shared := hasSeveralOrigins(recs)
	states := make([]originState, len(recs))
	known := map[peer.Name]originState{}

	for i, rec := range recs {
		// A host allocates from ranges, so neighbouring addresses usually have the same origin.
		if i > 0 && rec.Origin == recs[i-1].Origin {
			states[i] = states[i-1]
			continue
		}

		state, ok := known[rec.Origin]
		if !ok {
			state = r.rank(rec.Origin, shared)
			known[rec.Origin] = state
		}
		states[i] = state
	}
	return states
}

// answering selects the records that a lookup returns, and keeps their order. The result may be
// recs itself, so the caller must not modify it.
//
// Unhealthy addresses and the remaining addresses are ranked separately, and each group keeps only the
// addresses whose origins are in the best state.
//
// The unhealthy group is omitted if a healthy address has an origin that answers, or if the origins of the
// other group are in a better state. The result is empty only if recs is, because an address that
// may be dead is more useful to a client than no address.
func (r *records) answering(recs []*record) []*record {
	if len(recs) <= 1 {
		return recs
	}

	states := r.ranks(recs)
	working, failing := originNone, originNone // the best state in each group
	confirmed := false                         // a healthy address is known to be reachable
	alike := true                              // all records are in the same group and state
	for i, rec := range recs {
		if rec.health == Unhealthy {
			failing = min(failing, states[i])
		} else {
			working = min(working, states[i])
		}
		if rec.health == Healthy && states[i] <= originDetached {
			confirmed = true
		}
		alike = alike && states[i] == states[0] && rec.health == recs[0].health
	}

	if alike {
		return recs
	}
	if confirmed || working < failing {
		failing = originNone
	}

	selected := make([]*record, 0, len(recs))
	for i, rec := range recs {
		best := working
		if rec.health == Unhealthy {
			best = failing
		}
		if states[i] == best {
			selected = append(selected, rec)
		}
	}
	return selected
}

// reverse returns the name that SetReverse has selected for addr, or else the first name of addr in
// table order. It skips wildcards.
func (r *records) reverse(addr netip.Addr) (name string, ok bool) {
	for _, rec := range r.annotationsOf(addr) {
		if !isReverseName(rec.key.name) {
			continue
		}

		chosen := rec.key
		chosen.name = strings.TrimSuffix(strings.TrimPrefix(chosen.name, reversePrefix), reverseSuffix)
		if named := r.all[chosen]; named != nil && named.Live() && !isWildcard(named.Hostname) {
			return named.Hostname, true
		}
	}

	for _, rec := range r.addrs[addr] {
		if !isWildcard(rec.key.name) && !isAnnotation(rec.key.name) {
			return rec.Hostname, true
		}
	}
	return "", false
}

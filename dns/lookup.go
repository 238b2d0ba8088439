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
		for _, rec := range n.live {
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
	addrs = r.answering(recs)
	slices.SortFunc(addrs, netip.Addr.Compare)
	addrs = slices.Compact(addrs)

	if r.distance != nil && len(addrs) > 1 {
		addrs = r.nearestFirst(addrs, recs)
	}
	return addrs, true
}

// nearestFirst reorders the sorted addresses that a lookup has selected from recs. Most clients use
// the first address, so an address that is not healthy comes last, however near it is.
func (r *records) nearestFirst(addrs []netip.Addr, recs []*record) []netip.Addr {
	origins := make(map[netip.Addr]peer.Name, len(addrs))
	var healthy, other []netip.Addr
	for _, rec := range recs {
		_, selected := slices.BinarySearchFunc(addrs, rec.Addr, netip.Addr.Compare)
		_, seen := origins[rec.Addr]
		if !selected || (seen && r.left[rec.Origin]) {
			continue
		}

		origins[rec.Addr] = rec.Origin
		switch {
		case seen:
		case r.health(rec) == Healthy:
			healthy = append(healthy, rec.Addr)
		default:
			other = append(other, rec.Addr)
		}
	}

	// The caller may measure each peer that we ask about, which is pointless without a choice.
	shared := slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return origins[addr] != origins[addrs[0]] })
	distance := func(addr netip.Addr) time.Duration {
		if !shared {
			return 0
		}
		return r.distance(origins[addr])
	}

	near.Sort(healthy, distance)
	near.Sort(other, distance)
	return append(healthy, other...)
}

// An originState ranks the origins of a name. Lower is better.
type originState int

const (
	originAlive    originState = iota
	originDetached             // its addresses work, but it could not have withdrawn them
	originSuspect
	originLeft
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

// answering selects the addresses that a lookup returns. Unhealthy addresses and the remaining
// addresses are ranked separately, and each group keeps only the addresses whose origins are in the
// best state.
//
// The unhealthy group is omitted if a healthy address has an origin that answers, or if the origins of the
// other group are in a better state. The result is empty only if recs is, because an address that
// may be dead is more useful to a client than no address.
func (r *records) answering(recs []*record) []netip.Addr {
	shared := slices.ContainsFunc(recs, func(rec *record) bool { return rec.Origin != recs[0].Origin })
	var working, failing bestAddrs
	working.addrs = make([]netip.Addr, 0, len(recs))
	confirmed := false // a healthy address is known to be reachable
	for _, rec := range recs {
		state := r.rank(rec.Origin, shared)
		if health := r.health(rec); health == Unhealthy {
			failing.add(rec.Addr, state)
		} else {
			working.add(rec.Addr, state)
			confirmed = confirmed || (health == Healthy && state <= originDetached)
		}
	}
	if confirmed || len(working.addrs) > 0 && working.state < failing.state {
		return working.addrs
	}
	return append(working.addrs, failing.addrs...)
}

// bestAddrs collects the addresses whose origins are in the best state.
type bestAddrs struct {
	addrs []netip.Addr
	state originState
}

func (b *bestAddrs) add(addr netip.Addr, state originState) {
	if len(b.addrs) == 0 || state < b.state {
		b.addrs, b.state = b.addrs[:0], state
	}
	if state == b.state {
		b.addrs = append(b.addrs, addr)
	}
}

// reverse returns the name that SetReverse has selected for addr, or else the first name of addr in
// table order. It skips wildcards.
func (r *records) reverse(addr netip.Addr) (first string, ok bool) {
	for _, rec := range r.addrs[addr] {
		switch name := rec.key.name; {
		case isReverseName(name):
			chosen := rec.key
			chosen.name = strings.TrimSuffix(strings.TrimPrefix(name, reversePrefix), reverseSuffix)
			if named := r.all[chosen]; named != nil && named.Live() && !isWildcard(named.Hostname) {
				return named.Hostname, true
			}
		case !ok && !isWildcard(name) && !isAnnotation(name):
			first, ok = rec.Hostname, true
		}
	}
	return first, ok
}

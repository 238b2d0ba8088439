package ipam

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// An allocator cannot tell a clone or a deliberate change of the range from a typing mistake. It therefore
// keeps the stored data that it cannot use, and a later start with the matching name and range finds it.

const (
	// maxAside bounds the store of a program that gets a new peer name at each start.
	maxAside = 4
	// maxAsideSize is in bytes. It leaves room for the ring within the largest state that can be decoded.
	maxAsideSize = 32 << 20
)

// asideList is the data that a store keeps for other peer names and universes, oldest first.
type asideList []wire.Aside

// trimmed returns the list without its excess entries. The newest entry always stays.
func (l asideList) trimmed() asideList {
	l = slices.Clone(l)
	for len(l) > maxAside {
		// A program that restarts in a loop under random names must not displace the data that matters, so the
		// entry with the fewest addresses goes. Among equals, the older entry is more likely to be the real one.
		drop := 0
		for i, other := range l[:len(l)-1] {
			if len(other.Holdings) <= len(l[drop].Holdings) {
				drop = i
			}
		}
		l = slices.Delete(l, drop, drop+1)
	}
	return l
}

// take removes and returns the newest entry that matches.
func (l *asideList) take(match func(wire.Aside) bool) (_ wire.Aside, ok bool) {
	for i, a := range slices.Backward(*l) {
		if match(a) {
			*l = slices.Delete(*l, i, i+1)
			return a, true
		}
	}
	return wire.Aside{}, false
}

// takeHoldings removes and returns the matching holdings of a peer. An entry ends with its last holding.
func (l *asideList) takeHoldings(self peer.Name, match func(Holding) bool) (taken []Holding) {
	matches := func(h wire.Holding) bool { return match(Holding(h)) }

	var rest asideList
	for _, a := range *l {
		if a.Peer != self || !slices.ContainsFunc(a.Holdings, matches) {
			rest = append(rest, a)
			continue
		}

		for _, h := range a.Holdings {
			if matches(h) {
				taken = append(taken, Holding(h))
			}
		}
		a.Holdings = slices.DeleteFunc(slices.Clone(a.Holdings), matches)
		if len(a.Holdings) > 0 {
			rest = append(rest, a)
		}
	}

	*l = rest
	return taken
}

// checkSize refuses a list that would make the store unreadable.
func (l asideList) checkSize() error {
	if size := len(wire.EncodeAside(l)); size > maxAsideSize {
		return fmt.Errorf("ipam: set aside %d MiB of addresses that belong to another peer name or range: the limit is %d MiB; "+
			"use the previous name and range, or a new store", size>>20, maxAsideSize>>20)
	}
	return nil
}

func toWireHoldings(list []Holding) (out []wire.Holding) {
	for _, h := range list {
		out = append(out, wire.Holding(h))
	}
	return out
}

func fromWireHoldings(list []wire.Holding) (out []Holding) {
	for _, h := range list {
		out = append(out, Holding(h))
	}
	return out
}

// asideFor returns the list after a peer with the given name and universe has replaced s with its own state.
// The caller must trim it.
func (s stored) asideFor(self peer.Name, universe netip.Prefix) asideList {
	entry := wire.Aside{Peer: s.Peer, Universe: s.Universe}
	for _, h := range s.holdings {
		if s.Peer != self || !universe.Contains(h.Addr.Addr()) {
			entry.Holdings = append(entry.Holdings, wire.Holding(h))
		}
	}

	// A ring over an overlapping universe is the successor of the stored ring, which must not return.
	succeeded := s.Peer == self && s.Universe.Overlaps(universe)
	matters := len(entry.Holdings) > 0 || s.isShared()
	if matters && !succeeded {
		state := s.SavedState
		state.Aside = nil
		entry.State = wire.EncodeSaved(state)
	}

	if entry.State == nil && len(entry.Holdings) == 0 {
		return s.Aside
	}
	return append(slices.Clone(s.Aside), entry)
}

// selectStored returns the content that the store should have for this peer and universe, and reports
// whether that differs from s. The result has our name, but can have the universe that we are changing from.
func (c *core) selectStored(s stored) (_ stored, changed bool, err error) {
	if s.Peer == c.self && s.Universe == c.prefix {
		return s, false, nil
	}

	aside := asideList(slices.Clone(s.Aside))
	continues := s.Peer == c.self && s.Universe.Overlaps(c.prefix)
	if !continues {
		earlier, found := aside.take(func(a wire.Aside) bool {
			return a.Peer == c.self && a.Universe.Overlaps(c.prefix) && a.State != nil
		})

		// A cluster that moves to a separate universe keeps its state until it has a ring; see rangechange.go.
		moves := s.Peer == c.self && s.isShared()
		if found || !moves {
			s.Aside = aside
			return c.replaceStored(s, earlier)
		}
	}

	before := len(s.holdings)
	s = c.gatherHoldings(s)
	return s, len(s.holdings) > before, s.asideFor(c.self, c.prefix).checkSize()
}

// replaceStored sets s aside, and returns the earlier state instead. If that is zero, it returns a new state.
func (c *core) replaceStored(s stored, earlier wire.Aside) (next stored, changed bool, err error) {
	c.log.Warn("stored addresses set aside: they belong to another peer name or range",
		"stored_peer", s.Peer, "peer", c.self, "stored_range", s.Universe, "range", c.prefix, "addresses", len(s.holdings))

	next.SavedState = wire.SavedState{Peer: c.self, Universe: c.prefix}
	if earlier.State != nil {
		if next.SavedState, err = wire.DecodeSaved(earlier.State); err != nil {
			return stored{}, false, fmt.Errorf("ipam: %w: set-aside %w", ErrCorrupt, err)
		}
		next.holdings = fromWireHoldings(earlier.Holdings)
		c.log.Info("set-aside addresses restored", "range", next.Universe, "addresses", len(next.holdings))
	}

	next.Unnamed = s.Unnamed && !next.isShared()

	// No peer has the name 0, so the entry holds all addresses of s. Then gatherHoldings takes those back
	// that lie in our universe.
	next.Aside = s.asideFor(0, netip.Prefix{})
	next = c.gatherHoldings(next)
	next.Aside = asideList(next.Aside).trimmed()
	return next, true, cmp.Or(asideList(next.Aside).checkSize(), next.asideFor(c.self, c.prefix).checkSize())
}

// gatherHoldings adds our set-aside addresses that lie in our universe to the holdings of s.
func (c *core) gatherHoldings(s stored) stored {
	aside := asideList(slices.Clone(s.Aside))
	found := aside.takeHoldings(c.self, func(h Holding) bool { return c.prefix.Contains(h.Addr.Addr()) })
	s.Aside = aside

	held := make(map[netip.Addr]bool)
	for _, h := range s.holdings {
		held[h.Addr.Addr()] = true
	}

	// If an address has had several owners, the latest owner keeps it.
	for _, h := range slices.Backward(found) {
		if !held[h.Addr.Addr()] {
			held[h.Addr.Addr()] = true
			s.holdings = append(s.holdings, h)
		}
	}
	return s
}

// forgetAside drops an owner's matching addresses from the data that was set aside under our name. The
// owner has stopped using them, so a return to the former universe must not allocate them again. It
// reports whether there were any.
func (st *state) forgetAside(owner string, match func(netip.Prefix) bool) (found bool) {
	isFreed := func(h Holding) bool { return h.Owner == owner && match(h.Addr) }

	// During a change of the universe, the store has such addresses among its ordinary holdings.
	if st.former != nil {
		for _, h := range st.former.holdings {
			if isFreed(h) {
				st.touch(h.Addr.Addr())
				found = true
			}
		}
		st.former.holdings = slices.DeleteFunc(st.former.holdings, isFreed)
	}

	if freed := st.aside.takeHoldings(st.self, isFreed); len(freed) > 0 {
		st.dirty.state = true
		found = true
	}
	return found
}

// Package ring divides a range of addresses among peers (section 1 of docs/protocol/weavenet-ipam.md).
//
// The ring is a state-based CRDT. Tokens divide the address space into ranges. Each token names the
// owner of the addresses from its own position up to the next token, and the last range wraps
// around to the first token. Only the owner of a token changes it, and every change increments the
// token's version. Copies of the ring that were changed on different peers therefore converge, in
// whatever order they are merged.
//
// The exceptions to that rule take tokens from a dead owner: [Ring.Transfer] at the request of an
// operator, and [Ring.Reclaim] after a vote (see package roster).
//
// A [Ring] is immutable, so it may be shared between goroutines. Operations return a modified copy.
// The package does no I/O and has no clock.
package ring

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	// ErrNotSorted is returned for tokens that are not ascending.
	ErrNotSorted = errors.New("Ring not sorted")
	// ErrTwice is returned for two tokens at one address.
	ErrTwice = errors.New("Token appears twice in ring")
	// ErrOutOfRange is returned for tokens outside the range.
	ErrOutOfRange = errors.New("Token is out of range")
	// ErrTooFree is wrapped if a token reports more free addresses than its range contains.
	ErrTooFree = errors.New("reporting too much free space")
	// ErrNotOwned is wrapped if a peer tries to change a range that it does not own.
	ErrNotOwned = errors.New("range not owned")
)

// Token is the start of a range, with its owner.
type Token struct {
	At      addr.Addr
	Peer    peer.Name
	Version uint32
	Free    uint64 // free addresses as last reported by the owner: a hint, at most the size of the range
}

// A Ring divides Range among peers. Its fields must not be modified.
type Ring struct {
	Range  addr.Range
	Tokens []Token     // ascending
	Seeds  []peer.Name // the peers among which Range was first divided, ascending; may be empty
}

// New returns a ring that has not been divided yet, and so has no tokens.
func New(r addr.Range) *Ring { return &Ring{Range: r} }

// Empty reports whether there are no tokens.
func (r *Ring) Empty() bool { return len(r.Tokens) == 0 }

// Divide returns the initial ring for the given seeds (section 1.5). It sorts the seeds and removes
// duplicates, and then halves both the range and the list of seeds recursively.
func Divide(rng addr.Range, seeds []peer.Name) *Ring {
	seeds = slices.Compact(slices.Sorted(slices.Values(seeds)))
	return &Ring{Range: rng, Tokens: divide(nil, rng, seeds), Seeds: seeds}
}

func divide(to []Token, rng addr.Range, seeds []peer.Name) []Token {
	if len(seeds) == 0 {
		return to
	}
	size := rng.Size()
	if len(seeds) == 1 || size == addr.From64(1) {
		return append(to, Token{At: rng.Start, Peer: seeds[0], Free: size.Uint64()})
	}
	mid, half := rng.Start.Add(size.Half()), len(seeds)/2
	to = divide(to, addr.Range{Start: rng.Start, End: mid}, seeds[:half])
	return divide(to, addr.Range{Start: mid, End: rng.End}, seeds[half:])
}

// Check validates the ring. It tests the invariants in the order of section 1.3.
func (r *Ring) Check() error {
	for i := 1; i < len(r.Tokens); i++ {
		switch r.Tokens[i-1].At.Compare(r.Tokens[i].At) {
		case 0:
			return ErrTwice
		case 1:
			return ErrNotSorted
		}
	}
	for _, t := range r.Tokens {
		if !r.Range.Contains(t.At) {
			return ErrOutOfRange
		}
	}
	for i, t := range r.Tokens {
		if d := r.distance(i); t.Free > d {
			//lint:ignore ST1005 text of Weave Net 2.8
			return fmt.Errorf("Entry %v-%v %w: %d > %d", t.At, r.after(i), ErrTooFree, t.Free, d)
		}
	}
	return nil
}

// after returns the end of the range of token i: the next token, or the first one.
func (r *Ring) after(i int) addr.Addr { return r.Tokens[(i+1)%len(r.Tokens)].At }

// distance returns the size of the range of token i.
func (r *Ring) distance(i int) uint64 { return r.span(r.Tokens[i].At, r.after(i)).Uint64() }

// span returns the number of addresses from a up to b, wrapping around if necessary. If a equals b,
// the result is the size of Range.
func (r *Ring) span(a, b addr.Addr) addr.Addr {
	if a.Less(b) {
		return b.Sub(a)
	}
	return r.Range.End.Sub(a).Add(b.Sub(r.Range.Start))
}

// An OwnedRange is a token with its addresses. A range that wraps around is represented by two
// OwnedRanges with the same token.
type OwnedRange struct {
	Token
	addr.Range
}

// Ranges lists all ranges in ascending order.
func (r *Ring) Ranges() []OwnedRange {
	n := len(r.Tokens)
	if n == 0 {
		return nil
	}
	out := make([]OwnedRange, 0, n+1)
	if first := r.Tokens[0].At; r.Range.Start.Less(first) {
		out = append(out, OwnedRange{r.Tokens[n-1], addr.Range{Start: r.Range.Start, End: first}})
	}
	for i, t := range r.Tokens {
		out = append(out, OwnedRange{t, addr.Range{Start: t.At, End: r.end(i)}})
	}
	return out
}

// end returns the end of the range of token i, without the part that wraps around.
func (r *Ring) end(i int) addr.Addr {
	if i+1 < len(r.Tokens) {
		return r.Tokens[i+1].At
	}
	return r.Range.End
}

// at returns the index of the token whose range contains a, or -1 if there are no tokens.
func (r *Ring) at(a addr.Addr) int {
	i := sort.Search(len(r.Tokens), func(i int) bool { return a.Less(r.Tokens[i].At) }) - 1
	if i < 0 {
		return len(r.Tokens) - 1
	}
	return i
}

// Owner returns the owner of a, or 0 if the ring is empty or a is outside Range.
func (r *Ring) Owner(a addr.Addr) peer.Name {
	t, _ := r.Token(a)
	return t.Peer
}

// Token returns the token whose range contains a. ok is false if the ring is empty or a is outside
// Range.
func (r *Ring) Token(a addr.Addr) (t Token, ok bool) {
	i := r.at(a)
	if i < 0 || !r.Range.Contains(a) {
		return Token{}, false
	}
	return r.Tokens[i], true
}

// RangeOf is like [Ring.Token], but returns the element of [Ring.Ranges] that contains a.
func (r *Ring) RangeOf(a addr.Addr) (x OwnedRange, ok bool) {
	x.Token, ok = r.Token(a)
	if ok && a.Less(x.At) {
		x.Range = addr.Range{Start: r.Range.Start, End: r.Tokens[0].At}
	} else if ok {
		x.Range = addr.Range{Start: x.At, End: r.end(r.at(a))}
	}
	return x, ok
}

// Knows reports whether r is at least as recent as t. That is the case if r has the same token with
// the same or a higher version, or if t is stale in r.
func (r *Ring) Knows(t Token) bool {
	x, ok := r.Token(t.At)
	return ok && (x.At == t.At && x.Version >= t.Version || stale(t, x))
}

// Owned returns the ranges of p in ascending order. Adjacent ranges are joined.
func (r *Ring) Owned(p peer.Name) []addr.Range {
	var out []addr.Range
	for _, x := range r.Ranges() {
		if x.Peer == p {
			out = addr.Append(out, x.Range)
		}
	}
	return out
}

// Owners returns the peers that have a token, in ascending order.
func (r *Ring) Owners() []peer.Name {
	var out []peer.Name
	for _, t := range r.Tokens {
		if i, seen := slices.BinarySearch(out, t.Peer); !seen {
			out = slices.Insert(out, i, t.Peer)
		}
	}
	return out
}

// SoleOwner returns the ring's seed if the ring has only one seed, and that seed owns every range.
func (r *Ring) SoleOwner() (p peer.Name, ok bool) {
	if len(r.Seeds) != 1 || slices.ContainsFunc(r.Tokens, func(t Token) bool { return t.Peer != r.Seeds[0] }) {
		return 0, false
	}
	return r.Seeds[0], true
}

// HasOwner reports whether p owns a range.
func (r *Ring) HasOwner(p peer.Name) bool {
	return slices.ContainsFunc(r.Tokens, func(t Token) bool { return t.Peer == p })
}

// InUse reports whether any owner has reported that an address is in use.
func (r *Ring) InUse() bool {
	return slices.ContainsFunc(r.Ranges(), func(p OwnedRange) bool { return p.Free < p.Size().Uint64() })
}

// Donor is a peer that may have free addresses.
type Donor struct {
	Peer peer.Name
	Free uint64 // the free addresses that it last reported in the matching ranges
}

// Donors returns the peers other than me that have reported free addresses in ranges which overlap want, in order of names
// (section 1.11).
func (r *Ring) Donors(me peer.Name, want addr.Range) []Donor {
	sums := make(map[peer.Name]uint64)
	for _, x := range r.Ranges() {
		if x.Peer == me || x.Free == 0 || !x.Overlaps(want) {
			continue
		}
		if sum := sums[x.Peer] + x.Free; sum >= x.Free {
			sums[x.Peer] = sum
		}
	}
	out := make([]Donor, 0, len(sums))
	for p, free := range sums {
		out = append(out, Donor{p, free})
	}
	slices.SortFunc(out, func(a, b Donor) int { return int(int64(a.Peer) - int64(b.Peer)) })
	return out
}

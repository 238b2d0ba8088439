// Package ring divides a range of addresses among peers (section 1 of docs/protocol/weavenet-ipam.md).
//
// The ring is a state-based CRDT. Tokens cut the address space into ranges: a token stands for the addresses from its own up
// to the next token, and names their owner; the last range wraps around to the first token. Only the owner of a token changes
// it, and each change raises the token's version. So rings that were changed at many peers merge into one, in whatever order
// they are received.
//
// A [Ring] is immutable: every operation returns a new one. It may be shared by any number of goroutines. The package does no
// I/O and has no clock.
package ring

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// TakeoverStep is added to the version of a token that is taken from its owner.
const TakeoverStep = 100

// DisputeStep is added to the version of a token that two peers claim, one of which is gone.
const DisputeStep = 1 << 16

// epochBits is how many low bits of a version count changes within an epoch; the bits above count epochs. A token enters a
// new epoch when it is reclaimed from an unreachable owner. It stands for all of its range then, whatever the owner did with
// it unheard. New tokens start in the epoch of the range that they divide. So a token of an older epoch than the range in
// which it lies is void (fencing).
//
// Weave Net 2.8 has no epochs, and raises a version with every address that is allocated or freed: at two a second it reaches
// the next epoch after more than a year. See [Ring.NearVersionLimit].
const epochBits = 26

// MaxEpoch is the last epoch; the first is 0.
const MaxEpoch = math.MaxUint32 >> epochBits

// epoch returns the epoch of a version.
func epoch(version uint32) uint32 { return version >> epochBits }

// firstOf returns the first version of a new token that divides the range of t.
func firstOf(t Token) uint32 { return epoch(t.Version) << epochBits }

// Later returns the first version n epochs later, or the version itself if there are not so many epochs.
func Later(version uint32, n uint64) uint32 {
	if left := uint64(MaxEpoch - epoch(version)); n > left {
		return version
	}
	return (epoch(version) + uint32(n)) << epochBits
}

// Reclaimed reports whether the token was ever reclaimed: whether it is not in the first epoch.
func (t Token) Reclaimed() bool { return epoch(t.Version) > 0 }

// NearVersionLimit returns the first token that has used half of the versions of its epoch. A peer that has no epochs may use
// up the rest: the next epoch begins without a reclaim then, and ranges that the peer grants later are void for peers that
// have epochs.
func (r *Ring) NearVersionLimit() (t Token, ok bool) {
	i := slices.IndexFunc(r.Tokens, func(t Token) bool { return t.Version<<(32-epochBits)>>31 == 1 })
	if i < 0 {
		return Token{}, false
	}
	return r.Tokens[i], true
}

// CanReclaim reports whether p has a token for which there is another epoch.
func (r *Ring) CanReclaim(p peer.Name) bool {
	return slices.ContainsFunc(r.Tokens, func(t Token) bool { return t.Peer == p && Later(t.Version, 1) > t.Version })
}

var (
	// ErrNotSorted is returned for tokens that are not ascending.
	ErrNotSorted = errors.New("Ring not sorted")
	// ErrTwice is returned for two tokens at one address.
	ErrTwice = errors.New("Token appears twice in ring")
	// ErrOutOfRange is returned for tokens outside the range.
	ErrOutOfRange = errors.New("Token is out of range")
	// ErrTooFree is wrapped for ranges with more free addresses than addresses.
	ErrTooFree = errors.New("reporting too much free space")
	// ErrNotOwned is wrapped when a peer is to give a range that it does not own.
	ErrNotOwned = errors.New("range not owned")
)

// Token is the start of a range, with its owner.
type Token struct {
	At      addr.Addr
	Peer    peer.Name
	Version uint32
	Free    uint64 // free addresses as last reported by the owner: a hint, at most the size of the range
}

// Ring is a division of Range. Its fields are to be read only.
type Ring struct {
	Range  addr.Range
	Tokens []Token     // ascending
	Seeds  []peer.Name // the peers among which Range was first divided, ascending; may be empty
}

// New returns a ring without tokens: one that is not divided yet.
func New(r addr.Range) *Ring { return &Ring{Range: r} }

// Empty reports whether there are no tokens.
func (r *Ring) Empty() bool { return len(r.Tokens) == 0 }

// Divide returns the first division of rng among seeds (section 1.5): halves of halves, in the order of the names.
// Seeds are sorted, and duplicates dropped, first.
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

// Check tests the invariants in the order of section 1.3.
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

// span returns the distance from a up to b, which may wrap around; it is the size of Range if they are equal.
func (r *Ring) span(a, b addr.Addr) addr.Addr {
	if a.Less(b) {
		return b.Sub(a)
	}
	return r.Range.End.Sub(a).Add(b.Sub(r.Range.Start))
}

// OwnedRange is a token with the addresses it stands for. A range that wraps around is two of them.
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

// Owner returns the owner of a, or 0 if there is none.
func (r *Ring) Owner(a addr.Addr) peer.Name {
	t, _ := r.Token(a)
	return t.Peer
}

// Token returns the token whose range contains a; ok is false if there is none.
func (r *Ring) Token(a addr.Addr) (t Token, ok bool) {
	i := r.at(a)
	if i < 0 || !r.Range.Contains(a) {
		return Token{}, false
	}
	return r.Tokens[i], true
}

// RangeOf returns the range that contains a, as [Ring.Ranges] lists it; ok is false if there is none.
func (r *Ring) RangeOf(a addr.Addr) (x OwnedRange, ok bool) {
	if x.Token, ok = r.Token(a); ok && a.Less(x.At) {
		x.Range = addr.Range{Start: r.Range.Start, End: r.Tokens[0].At}
	} else if ok {
		x.Range = addr.Range{Start: x.At, End: r.end(r.at(a))}
	}
	return x, ok
}

// Knows reports whether r is not older than t: whether it has t or a later version of it, or a range of a later epoch there.
func (r *Ring) Knows(t Token) bool {
	x, ok := r.Token(t.At)
	return ok && (x.At == t.At && x.Version >= t.Version || epoch(x.Version) > epoch(t.Version))
}

// Owned returns the ranges of p, ascending, with adjacent ones joined.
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
	seen := make(map[peer.Name]bool, len(r.Seeds))
	var out []peer.Name
	for _, t := range r.Tokens {
		if !seen[t.Peer] {
			seen[t.Peer] = true
			out = append(out, t.Peer)
		}
	}
	slices.Sort(out)
	return out
}

// SoleOwner returns the only seed of the ring, if no other peer ever owned a range; ok is false otherwise.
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
	Free uint64 // sum of what it last reported of its ranges there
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

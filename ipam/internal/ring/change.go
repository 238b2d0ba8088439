package ring

import (
	"fmt"
	"math"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// with returns a copy of r that has the given tokens.
func (r *Ring) with(tokens []Token) *Ring {
	return &Ring{Range: r.Range, Tokens: tokens, Seeds: r.Seeds}
}

// Grant returns a ring in which me has given the range grant to the peer to (section 1.6). The
// whole range must belong to me and lie inside Range.
func (r *Ring) Grant(me, to peer.Name, grant addr.Range) (*Ring, error) {
	if grant.Empty() || !r.Range.Covers(grant) || !r.ownsAll(me, grant) {
		return nil, fmt.Errorf("%w by %v: %v", ErrNotOwned, me, grant)
	}
	i := r.at(grant.Start)
	free := addr.Min(grant.Size(), r.span(grant.Start, r.after(i))).Uint64()
	t := slices.Clone(r.Tokens)
	t[i].Version = raise(t[i].Version, 1)
	if t[i].At == grant.Start {
		t[i].Peer, t[i].Free = to, free
	} else {
		t[i].Free = r.span(t[i].At, grant.Start).Uint64()
		split := Token{At: grant.Start, Peer: to, Version: firstOf(t[i]), Free: free}
		i = r.slot(grant.Start)
		t = slices.Insert(t, i, split)
	}
	next := i + 1
	for ; next < len(t) && t[next].At.Less(grant.End); next++ {
		left := grant.End.Sub(t[next].At).Uint64()
		t[next].Peer, t[next].Version, t[next].Free = to, raise(t[next].Version, 1), min(t[next].Free, left)
	}
	return r.with(r.closeGrant(t, next, me, grant.End)), nil
}

// closeGrant inserts a token for me at the end of a granted range, so that me keeps the addresses
// that follow. It does nothing if there is a token at that position already. The end of Range wraps
// around to its start. next is the index of the first token at or after end.
func (r *Ring) closeGrant(t []Token, next int, me peer.Name, end addr.Addr) []Token {
	if end == r.Range.End {
		end, next = r.Range.Start, 0
	}
	if next < len(t) && t[next].At == end {
		return t
	}
	given, follower := t[(next+len(t)-1)%len(t)], t[next%len(t)].At
	return slices.Insert(t, next, Token{At: end, Peer: me, Version: firstOf(given), Free: r.span(end, follower).Uint64()})
}

// slot returns the index at which a token for a would be inserted.
func (r *Ring) slot(a addr.Addr) int {
	i, _ := r.find(a)
	return i
}

// ownsAll reports whether p owns every address of grant.
func (r *Ring) ownsAll(p peer.Name, grant addr.Range) bool {
	for a := grant.Start; a.Less(grant.End); {
		i := r.at(a)
		if i < 0 || r.Tokens[i].Peer != p {
			return false
		}
		if a.Less(r.Tokens[i].At) { // a is before the first token, in the range that wraps around
			a = r.Tokens[0].At
		} else {
			a = r.end(i)
		}
	}
	return true
}

// Transfer returns a ring in which all tokens of the peer from belong to the peer to (section 1.8),
// and the ranges that have moved. If no range moves, it returns r itself.
func (r *Ring) Transfer(from, to peer.Name) (*Ring, []addr.Range) {
	return r.transfer(from, to, func(v uint32) (uint32, bool) { return raise(v, TakeoverStep), true })
}

// TransferUnreclaimed is like Transfer, but skips the tokens that have ever been reclaimed.
func (r *Ring) TransferUnreclaimed(from, to peer.Name) (*Ring, []addr.Range) {
	return r.transfer(from, to, func(v uint32) (uint32, bool) { return raise(v, TakeoverStep), epoch(v) == 0 })
}

// Reclaim is like Transfer, but advances the tokens by n steps of [LaterLap], and joins adjacent ranges of from.
// The first token of such ranges advances beyond all of them, which makes the other tokens stale. This is the
// only way in which a ring shrinks. Reclaim skips the tokens that have fewer than n steps left.
func (r *Ring) Reclaim(from, to peer.Name, n uint64) (*Ring, []addr.Range) {
	tokens := make([]Token, 0, len(r.Tokens))
	for rest := r.Tokens; len(rest) > 0; {
		t, count := rest[0], 1
		if t.Peer == from && LaterLap(t.Version, n) > t.Version {
			t, count = joinRanges(rest, n)
			t.Peer = to
		}
		tokens, rest = append(tokens, t), rest[count:]
	}
	next := r.with(tokens)
	moved := addr.Subtract(next.Owned(to), r.Owned(to))
	if from == to || len(moved) == 0 {
		return r, nil
	}
	return next, moved
}

// joinRanges advances the first token of a list by n, and extends it over the following tokens of the same owner
// for as long as they are stale afterwards. It returns the result, and the number of tokens that it replaces.
func joinRanges(tokens []Token, n uint64) (joined Token, count int) {
	joined = tokens[0]
	joined.Version = LaterLap(joined.Version, n)
	for count = 1; count < len(tokens) && tokens[count].Peer == joined.Peer; count++ {
		t, wider := tokens[count], joined
		wider.Version = max(joined.Version, LaterLap(t.Version, n))
		if LaterLap(t.Version, n) == t.Version || !stale(t, wider) {
			break
		}
		wider.Free += min(t.Free, math.MaxUint64-wider.Free)
		joined = wider
	}
	return joined, count
}

// transfer moves the tokens of from for which raised returns a new version and true.
func (r *Ring) transfer(from, to peer.Name, raised func(uint32) (uint32, bool)) (*Ring, []addr.Range) {
	next := r.with(slices.Clone(r.Tokens))
	for i, t := range r.Tokens {
		if v, ok := raised(t.Version); ok && t.Peer == from {
			next.Tokens[i].Peer, next.Tokens[i].Version = to, v
		}
	}
	moved := addr.Subtract(next.Owned(to), r.Owned(to))
	if from == to || len(moved) == 0 {
		return r, nil
	}
	return next, moved
}

// Assert returns a ring in which me has a token at a with at least the given version. The address
// must lie in a range of me. The caller uses that token to override the token of a dead peer with
// which it has a dispute.
func (r *Ring) Assert(me peer.Name, a addr.Addr, version uint32) (*Ring, error) {
	i := r.at(a)
	if !r.Range.Contains(a) || i < 0 || r.Tokens[i].Peer != me {
		return nil, fmt.Errorf("%w by %v: %v", ErrNotOwned, me, a)
	}
	t := slices.Clone(r.Tokens)
	if t[i].At == a {
		t[i].Version = max(raise(t[i].Version, 1), version)
	} else {
		t = slices.Insert(t, r.slot(a), Token{At: a, Peer: me, Version: max(version, firstOf(t[i]))})
	}
	next := r.with(t)
	next.clip()
	return next, nil
}

// Report returns a ring in which the tokens of me show their current numbers of free addresses
// (section 1.7). count returns that number for a range. significant decides whether a change is
// worth a new version; if it is nil, every change is. Report skips the tokens that are near the end of
// a lap; see [Ring.Renew]. If nothing changes, it returns r itself.
func (r *Ring) Report(me peer.Name, count func(addr.Range) uint64, significant func(t Token, size, free uint64) bool) *Ring {
	var t []Token
	for i, x := range r.Tokens {
		if x.Peer != me || usedOfLap(x.Version) >= reportLimit {
			continue
		}
		free := count(addr.Range{Start: x.At, End: r.end(i)})
		if front := (addr.Range{Start: r.Range.Start, End: r.Tokens[0].At}); i == len(r.Tokens)-1 && !front.Empty() {
			free = sumFree(addr.Range{Start: x.At, End: r.end(i)}, front, free, count(front))
		}
		size := r.distance(i)
		free = min(free, size)
		if free == x.Free || significant != nil && !significant(x, size, free) {
			continue
		}
		if t == nil {
			t = slices.Clone(r.Tokens)
		}
		t[i].Free, t[i].Version = free, raise(x.Version, 1)
	}
	if t == nil {
		return r
	}
	return r.with(t)
}

// sumFree adds the free addresses of two ranges without overflowing. The result is the largest
// uint64 only if both ranges are entirely free.
func sumFree(a, b addr.Range, freeA, freeB uint64) uint64 {
	if sum := freeA + freeB; sum >= freeA && sum < math.MaxUint64 {
		return sum
	}
	if freeA == a.Size().Uint64() && freeB == b.Size().Uint64() {
		return math.MaxUint64
	}
	return math.MaxUint64 - 1
}

// raise returns v + by, saturating at the largest version, so that a very high received version
// cannot make our version wrap around to 0.
func raise(v, by uint32) uint32 {
	if sum := v + by; sum > v {
		return sum
	}
	return ^uint32(0)
}

// Smaller returns a part of a grant that is too large. If tokens divide the grant, the result is the larger
// side of the token that is closest to the middle, so that granting it adds no token. Otherwise the result is the
// upper half, which is empty for a single address.
func (r *Ring) Smaller(grant addr.Range) addr.Range {
	inside := r.Tokens[r.slot(grant.Start.Next()):max(r.slot(grant.End), r.slot(grant.Start.Next()))]
	if len(inside) == 0 {
		return addr.Range{Start: grant.End.Sub(grant.Size().Half()), End: grant.End}
	}
	best := grant
	for _, t := range inside {
		side := addr.Range{Start: t.At, End: grant.End}
		if lower := (addr.Range{Start: grant.Start, End: t.At}); side.Size().Less(lower.Size()) {
			side = lower
		}
		if !best.Size().Less(side.Size()) {
			best = side
		}
	}
	return best
}

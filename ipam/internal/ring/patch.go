package ring

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
)

// A Patch is a part of a ring: all tokens from one token up to a later token, or up to the end of the
// ring's Range.
type Patch struct {
	Tokens []Token   // ascending; at least one
	End    addr.Addr // where the range of the last token ends
	Next   uint32    // the version of the token at End; 0 at the end of the Range
}

// Changed returns the ranges of the tokens that r has and before does not have in the same form, in
// ascending order. Adjacent ranges are joined.
func (r *Ring) Changed(before *Ring) []addr.Range {
	if r == before {
		return nil
	}
	var changed []addr.Range
	old := before.Tokens
	for i, t := range r.Tokens {
		for len(old) > 0 && old[0].At.Less(t.At) {
			old = old[1:]
		}
		if len(old) == 0 || old[0] != t {
			changed = addr.Append(changed, addr.Range{Start: t.At, End: r.end(i)})
		}
	}
	return changed
}

// Patches returns the smallest disjoint patches of r that cover some ranges, which must be ascending.
func (r *Ring) Patches(ranges []addr.Range) []Patch {
	var patches []Patch
	done := 0
	for _, part := range ranges {
		first, end := max(r.slot(part.Start.Next())-1, done), r.slot(part.End)
		if end <= first {
			continue
		}
		p := Patch{Tokens: r.Tokens[first:end], End: r.end(end - 1)}
		if end < len(r.Tokens) {
			p.Next = r.Tokens[end].Version
		}
		patches, done = append(patches, p), end
	}
	return patches
}

// ID returns a hash of the Range and the Seeds. Patches apply only to a ring with the ID of their origin.
func (r *Ring) ID() uint64 {
	var b []byte
	for _, a := range []addr.Addr{r.Range.Start, r.Range.End} {
		words := a.Words()
		b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, words[0]), words[1])
	}
	for _, p := range r.Seeds {
		b = p.AppendBytes(b)
	}
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

// Apply returns a copy of r in which the patches replace the tokens that they cover. Merging that copy into
// r has the same effect on the covered addresses as merging the whole ring from which the patches come, and
// no effect elsewhere.
//
// A token owns everything up to the next token, so that holds only if r has tokens at both ends of each
// patch. Otherwise r has missed an earlier change, and ok is false. ok is also false unless the patches are
// ascending and disjoint.
func (r *Ring) Apply(patches []Patch) (patched *Ring, ok bool) {
	if r.Empty() || r.Tokens[0].At != r.Range.Start {
		return nil, false // the last range wraps around, so no patch can tell where it ends
	}
	tokens, done := make([]Token, 0, len(r.Tokens)+len(patches)), 0
	for _, p := range patches {
		if len(p.Tokens) == 0 || !p.Tokens[len(p.Tokens)-1].At.Less(p.End) {
			return nil, false
		}
		first, hasFirst := r.find(p.Tokens[0].At)
		end, hasEnd := r.find(p.End)
		if !hasFirst || !hasEnd && p.End != r.Range.End || first < done || end <= first {
			return nil, false
		}
		if hasEnd && period(r.Tokens[end].Version) < period(p.Next) {
			return nil, false // our token may be stale, and the patch would grow if a merge dropped it
		}
		tokens = append(append(tokens, r.Tokens[done:first]...), p.Tokens...)
		done = end
	}
	patched = r.with(append(tokens, r.Tokens[done:]...))
	return patched, patched.Check() == nil
}

// find returns the index at which r has a token for a, or at which such a token would be inserted.
func (r *Ring) find(a addr.Addr) (i int, found bool) {
	return slices.BinarySearchFunc(r.Tokens, a, func(t Token, a addr.Addr) int { return t.At.Compare(a) })
}

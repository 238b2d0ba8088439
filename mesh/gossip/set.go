package gossip

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/overweave/overweave/internal/format/cursor"
)

// Set is a grow-only set (G-Set) of strings for use with [State]. A Set literal may list its
// elements in any order; Merge always returns a sorted set.
//
// Earlier values of a State stay valid, so each addition copies the slice. For many thousands of
// elements, use the keys of a [Map] instead.
type Set []string

// Merge implements [Mergeable]. If other has no new element, the union may share memory with s.
func (s Set) Merge(other Set) (union Set, more bool) {
	if !s.isSorted() {
		s = slices.Compact(slices.Sorted(slices.Values(s)))
	}

	// The union never has spare capacity, so that a caller who appends to it gets a copy.
	added := s.missing(other)
	if len(added) == 0 {
		return slices.Clip(s), false
	}

	union = make(Set, 0, len(s)+len(added))
	for _, element := range added {
		before, _ := slices.BinarySearch(s, element)
		union = append(union, s[:before]...)
		union = append(union, element)
		s = s[before:]
	}
	return append(union, s...), true
}

// isSorted reports whether s is in ascending order and has no duplicates.
func (s Set) isSorted() bool {
	for i := 1; i < len(s); i++ {
		if s[i-1] >= s[i] {
			return false
		}
	}
	return true
}

// missing returns the elements of other that s lacks, as a sorted set. s must be sorted.
func (s Set) missing(other Set) (added Set) {
	next := 0
	for _, element := range other {
		// The complete value of another peer is nearly equal to s, so most elements need no search.
		found := next < len(s) && s[next] == element
		if !found {
			next, found = slices.BinarySearch(s, element)
		}

		if found {
			next++
		} else {
			added = append(added, element)
		}
	}

	slices.Sort(added)
	return slices.Compact(added)
}

// MarshalBinary implements [encoding.BinaryMarshaler]. Each string is prefixed with its length as a
// varint.
func (s Set) MarshalBinary() (b []byte, err error) {
	for _, text := range s {
		b = binary.AppendUvarint(b, uint64(len(text)))
		b = append(b, text...)
	}
	return b, nil
}

// DecodeSet parses a set encoded by [Set.MarshalBinary].
func DecodeSet(b []byte) (s Set, err error) {
	for r := cursor.New(b); r.Len() > 0; {
		if s = append(s, string(r.Next(r.Uvarint()))); r.Bad() {
			return nil, errors.New("gossip: malformed set")
		}
	}
	return s, nil
}

package floodsplit

import (
	"iter"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// Hops is a set of next hops. It is a string of peer names in ascending order, so that it is
// comparable and a kernel can store it as it is. The zero value is the empty set.
type Hops string

// NewHops returns the set of the given peers.
func NewHops(names ...peer.Name) Hops {
	b := make([]byte, 0, len(names)*peer.NameSize)
	for _, name := range slices.Sorted(slices.Values(names)) {
		b = name.AppendBytes(b)
	}

	return Hops(b)
}

// All returns the peers in the set. It ignores an incomplete name at the end.
func (h Hops) All() iter.Seq[peer.Name] {
	return func(yield func(peer.Name) bool) {
		for rest := h; len(rest) >= peer.NameSize; rest = rest[peer.NameSize:] {
			var name peer.Name
			for i := range peer.NameSize {
				name = name<<8 | peer.Name(rest[i])
			}

			if !yield(name) {
				return
			}
		}
	}
}

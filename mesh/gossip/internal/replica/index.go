package replica

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

const (
	// treeDegree limits a node to 2 KiB, which is what a write copies at each level after a snapshot.
	treeDegree = 32
	// maxBatch is how many insertions are sorted together. Applying them blocks the map for about 0.5 s.
	maxBatch = 1 << 20
)

type pair struct{ key, value string }

// A pairTree is a *btree.Map[string, string]. The interface keeps every package that uses a gossip.Map from
// compiling the generic tree again.
type pairTree interface {
	Set(key, value string) (old string, replaced bool)
	Delete(key string) (old string, found bool)
}

// An index holds the keys that have a value, in order.
//
// Inserting random keys into a large tree costs a dozen cache misses each, which would be the largest
// cost of fetching a map. During a fetch, the index therefore collects insertions and applies them in
// key order.
type index struct {
	tree     pairTree
	batching bool
	batch    []pair
}

func newIndex() index {
	return index{tree: btree.NewMap[string, string](treeDegree)}
}

func (x *index) set(key, value string) {
	if !x.batching {
		x.tree.Set(key, value)
		return
	}
	if len(x.batch) == cap(x.batch) {
		x.batch = slices.Grow(x.batch, min(3*len(x.batch), maxBatch-len(x.batch))) // append would copy it five times
	}
	x.batch = append(x.batch, pair{key, value})
	if len(x.batch) == maxBatch {
		x.applyBatch()
	}
}

func (x *index) delete(key string) {
	x.applyBatch()
	x.tree.Delete(key)
}

func (x *index) setBatching(on bool) {
	x.batching = on
	if !on {
		x.applyBatch()
		x.batch = nil
	}
}

func (x *index) applyBatch() {
	order := make([]position, len(x.batch))
	for i := range order {
		order[i].i = i
	}
	x.sort(order, 0)
	for group := range slices.Chunk(order, treeDegree) {
		// Reading several keys in a tight loop lets their cache misses overlap.
		for n, p := range group {
			group[n].word = word(x.batch[p.i].key, 0)
		}
		for _, p := range group {
			x.tree.Set(x.batch[p.i].key, x.batch[p.i].value)
		}
	}
	clear(x.batch)
	x.batch = x.batch[:0]
}

// A position refers to a pair in the batch, and caches eight bytes of its key.
type position struct {
	word uint64
	i    int
}

// word returns eight bytes of a key, padded with zeros.
func word(key string, offset int) uint64 {
	var b [8]byte
	if offset+len(b) <= len(key) {
		return binary.BigEndian.Uint64([]byte(key[offset : offset+len(b)]))
	}
	copy(b[:], key[min(offset, len(key)):])
	return binary.BigEndian.Uint64(b[:])
}

// sort is a radix sort on the key bytes from offset onwards. It leaves short runs unsorted, because the
// order matters only for speed. Insertions of the same key keep their order.
func (x *index) sort(order []position, offset int) {
	if len(order) < treeDegree || offset >= 256 {
		return
	}
	for n, p := range order {
		order[n].word = word(x.batch[p.i].key, offset)
	}
	slices.SortFunc(order, func(a, b position) int { return cmp.Or(cmp.Compare(a.word, b.word), a.i-b.i) })
	for len(order) > 0 {
		n := 1
		for n < len(order) && order[n].word == order[0].word {
			n++
		}
		x.sort(order[:n], offset+8)
		order = order[n:]
	}
}

func (x *index) prefix(prefix string) iter.Seq2[string, string] {
	x.applyBatch()
	snapshot := x.tree.(*btree.Map[string, string]).Copy()
	return func(yield func(string, string) bool) {
		snapshot.Ascend(prefix, func(key, value string) bool {
			return strings.HasPrefix(key, prefix) && yield(key, value)
		})
	}
}

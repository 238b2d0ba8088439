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
	// chunkSize is the unit in which a batch grows. Growing a single slice would allocate four times as much.
	chunkSize = 1 << 10
	// minRadix is the number of keys below which comparing them is faster than a radix sort.
	minRadix = 32
)

type pair struct{ key, value string }

// A pairTree is a *btree.Map[string, string]. The interface keeps every package that uses a gossip.Map from
// compiling the generic tree again.
type pairTree interface {
	Set(key, value string) (old string, replaced bool)
	Load(key, value string) (old string, replaced bool) // like Set, but faster for a key above all others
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
	batch    batch
}

// A batch is a list of insertions.
type batch struct {
	chunks []*[chunkSize]pair
	len    int
}

func (b *batch) at(i int) *pair { return &b.chunks[i/chunkSize][i%chunkSize] }

func (b *batch) add(p pair) {
	if b.len == len(b.chunks)*chunkSize {
		b.chunks = append(b.chunks, new([chunkSize]pair))
	}
	*b.at(b.len) = p
	b.len++
}

func newIndex() index {
	return index{tree: btree.NewMap[string, string](treeDegree)}
}

func (x *index) set(key, value string) {
	if !x.batching {
		x.tree.Set(key, value)
		return
	}

	x.batch.add(pair{key, value})
	if x.batch.len == maxBatch {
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
		x.batch = batch{}
	}
}

func (x *index) applyBatch() {
	if x.batch.len == 0 {
		return
	}

	order := make([]position, x.batch.len)
	for i := range order {
		order[i].i = i
	}
	x.batch.sort(order, make([]position, len(order)), 0)

	for group := range slices.Chunk(order, treeDegree) {
		// Reading several keys in a tight loop lets their cache misses overlap.
		for n, p := range group {
			group[n].word = word(x.batch.at(p.i).key, 0)
		}
		for _, p := range group {
			next := x.batch.at(p.i)
			x.tree.Load(next.key, next.value)
			*next = pair{}
		}
	}
	x.batch.len = 0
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

// sort orders positions whose keys are equal up to offset. Insertions of the same key keep their order. spare
// is scratch space of the same length as order.
func (b *batch) sort(order, spare []position, offset int) {
	longest := 0
	for n, p := range order {
		key := b.at(p.i).key
		order[n].word = word(key, offset)
		longest = max(longest, len(key))
	}
	sortWords(order, spare, 56)

	// Keys that differ only in trailing zeros stay unsorted, which is harmless: the order matters only for speed.
	if longest <= offset+8 {
		return
	}
	for len(order) > 0 {
		n := 1
		for n < len(order) && order[n].word == order[0].word {
			n++
		}
		if n > 1 {
			b.sort(order[:n], spare[:n], offset+8)
		}
		order = order[n:]
	}
}

// sortWords is a stable radix sort of positions whose words are equal above the byte at shift.
func sortWords(order, spare []position, shift int) {
	if len(order) < minRadix {
		slices.SortStableFunc(order, func(a, b position) int { return cmp.Compare(a.word, b.word) })
		return
	}

	var next [256]int // for each byte, first its count, and then the index for its next position
	for _, p := range order {
		next[byte(p.word>>shift)]++
	}
	start := 0
	for digit, count := range next {
		next[digit] = start
		start += count
	}

	for _, p := range order {
		digit := byte(p.word >> shift)
		spare[next[digit]] = p
		next[digit]++
	}
	copy(order, spare)

	if shift == 0 {
		return
	}
	start = 0
	for _, end := range next {
		if end-start > 1 {
			sortWords(order[start:end], spare[start:end], shift-8)
		}
		start = end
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

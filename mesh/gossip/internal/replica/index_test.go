package replica

import (
	"cmp"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The keys repeat, share long prefixes and end in zeros.
func TestBatchMatchesSingleInsertions(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	single, batched := newIndex(), newIndex()
	batched.setBatching(true)

	for step := range 20_000 {
		key := strings.Repeat("prefix/", random.IntN(4)) + strconv.Itoa(random.IntN(2000)) + strings.Repeat("\x00", random.IntN(2))
		for _, x := range []*index{&single, &batched} {
			if step%7000 == 6999 {
				x.delete(key)
			} else {
				x.set(key, strconv.Itoa(step))
			}
		}
	}

	list := func(x *index) (pairs []pair) {
		for key, value := range x.prefix("") {
			pairs = append(pairs, pair{key, value})
		}
		return pairs
	}
	require.Equal(t, list(&single), list(&batched))
}

// The tree would hide a wrong order, and only become slow.
func TestBatchIsSorted(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var b batch
	order := make([]position, 5000)
	for i := range order {
		order[i].i = i
		b.add(pair{key: strings.Repeat("prefix/", random.IntN(4)) + strconv.Itoa(random.IntN(2000))})
	}

	b.sort(order, make([]position, len(order)), 0)
	require.True(t, slices.IsSortedFunc(order, func(p, q position) int {
		return cmp.Or(strings.Compare(b.at(p.i).key, b.at(q.i).key), p.i-q.i)
	}))
}

// BenchmarkIndex fills an index with random keys, one by one and as a fetch does, and reports its memory.
func BenchmarkIndex(b *testing.B) {
	keys := make([]string, 200_000)
	random := rand.New(rand.NewPCG(1, 2))
	for i := range keys {
		keys[i] = "key/" + strconv.FormatUint(random.Uint64(), 36)
	}

	for name, batching := range map[string]bool{"set": false, "fetch": true} {
		b.Run(name, func(b *testing.B) {
			before := liveHeap()

			var x index
			for b.Loop() {
				x = newIndex()
				x.setBatching(batching)
				for _, key := range keys {
					x.set(key, "value")
				}
				x.setBatching(false)
			}

			b.ReportMetric((liveHeap()-before)/float64(len(keys)), "B/key")
			runtime.KeepAlive(x)
		})
	}
}

func liveHeap() float64 {
	runtime.GC()

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

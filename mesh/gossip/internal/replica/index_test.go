package replica

import (
	"math/rand/v2"
	"runtime"
	"strconv"
	"testing"
)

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

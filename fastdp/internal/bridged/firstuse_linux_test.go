package bridged

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

type useRecorder struct {
	ignore
	macs chan overlay.MAC
}

func (r useRecorder) used(mac overlay.MAC) { r.macs <- mac }

// watchLoopback returns a watcher that has muted n random addresses, those addresses, and its reports.
func watchLoopback(t testing.TB, n int) (*useWatcher, []overlay.MAC, <-chan overlay.MAC) {
	const loopback = 1
	reports := useRecorder{macs: make(chan overlay.MAC, 1<<16)}
	k := openInNewHost(t, Config{}, reports)
	require.NoError(t, k.watchUses([]int{loopback}))

	w, random := k.uses[loopback], rand.NewChaCha8([32]byte{})
	macs, busy := make([]overlay.MAC, n), map[overlay.MAC]traffic{}
	for i := range macs {
		_, _ = random.Read(macs[i][:])
		w.mute(useKey(macs[i]))
		busy[macs[i]] = traffic{sent: overlay.Counter{Frames: 1}}
	}
	w.unmuteIdle(busy) // a sweep brings all filters up to date
	return w, macs, reports.macs
}

func (w *useWatcher) shardCount() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.shards)
}

func frameTo(mac overlay.MAC) []byte { return append(mac[:], make([]byte, 54)...) }

func TestFirstUse(t *testing.T) {
	for name, c := range map[string]struct{ muted, idlePercent, shards int }{
		"full filter":    {maxMuted, 1, 1},
		"split filters":  {3 * maxMuted, 10, 4},
		"merged filters": {3 * maxMuted, 90, 1},
	} {
		t.Run(name, func(t *testing.T) {
			w, macs, reports := watchLoopback(t, c.muted)
			recent := map[overlay.MAC]traffic{}
			for i, mac := range macs {
				if i%100 < 100-c.idlePercent {
					recent[mac] = traffic{sent: overlay.Counter{Frames: 1}}
				}
			}
			w.unmuteIdle(recent)
			require.Equal(t, c.shards, w.shardCount())
			reported := map[overlay.MAC]bool{} // twice is possible while a range changes sockets
			for _, mac := range macs {
				require.NoError(t, w.kernel.inject(w.sender, frameTo(mac)))
				for recent[mac].sent.Frames == 0 && !reported[mac] {
					select {
					case got := <-reports:
						require.Zero(t, recent[got], "busy address %s was reported", got)
						reported[got] = true
					case <-time.After(time.Minute):
						t.Fatalf("idle address %s was not reported", mac)
					}
				}
			}
		})
	}
}

// A stream of frames must not wake the daemon until the next sweep.
func TestBusyAddressIsMuted(t *testing.T) {
	w, _, reports := watchLoopback(t, 0)
	busy, other := overlay.MAC{2, 0, 0, 0, 0, 1}, overlay.MAC{2, 0, 0, 0, 0, 2}
	for range maxStale {
		require.NoError(t, w.kernel.inject(w.sender, frameTo(busy)))
		require.Equal(t, busy, <-reports)
	}
	require.NoError(t, w.kernel.inject(w.sender, frameTo(other)))
	require.Equal(t, other, <-reports) // the reader has therefore finished with the earlier reports

	require.NoError(t, w.kernel.inject(w.sender, frameTo(busy)))
	require.NoError(t, w.kernel.inject(w.sender, frameTo(other)))
	require.Equal(t, other, <-reports)
}

func TestFullShardRecovers(t *testing.T) {
	w, _, reports := watchLoopback(t, 0)
	recent := map[overlay.MAC]traffic{}
	const total = (maxShards+1)*maxMuted/2 + 1 // ascending keys leave all shards half full, and overfill the last
	for i := range total {
		mac := overlay.MAC{2, 0, 0, 0, byte(i >> 8), byte(i)}
		w.mute(useKey(mac))
		if i >= total-maxMuted-1 {
			recent[mac] = traffic{sent: overlay.Counter{Frames: 1}}
		}
	}
	require.Equal(t, maxShards, w.shardCount())
	w.unmuteIdle(recent)
	require.Equal(t, 3, w.shardCount())
	idle := overlay.MAC{2, 0, 0, 1, 0, 0}
	require.NoError(t, w.kernel.inject(w.sender, frameTo(idle)))
	require.Equal(t, idle, <-reports)
}

// BenchmarkMutedFrame sends frames past the filters. The time includes a system call.
func BenchmarkMutedFrame(b *testing.B) {
	for _, n := range []int{1, maxMuted, 3000, MaxOffloads} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			w, macs, _ := watchLoopback(b, n)
			for i := 0; b.Loop(); i++ {
				require.NoError(b, w.kernel.inject(w.sender, frameTo(macs[i%n])))
			}
		})
	}
}

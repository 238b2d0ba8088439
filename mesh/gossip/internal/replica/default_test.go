package replica

import (
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func writeDefault(t testing.TB, r *Replica, key, value string, now time.Time) {
	_, err := r.WriteDefault(key, value, now)
	require.NoError(t, err)
}

// TestRandomDefaults mixes up to three defaults for each key with at most one real write, among replicas
// that have extreme clocks and that restart. The real write must decide, and otherwise the highest default.
func TestRandomDefaults(t *testing.T) {
	clocks := []uint64{0, 1, 1e15, math.MaxUint64}
	for seed := range uint64(200) {
		random, now := rand.New(rand.NewPCG(seed, 1)), epoch
		start := func() *Replica {
			r, clock := newReplica(1+random.Uint64N(1<<40)), clocks[random.IntN(len(clocks))]
			r.config.Clock = func() uint64 { return clock }
			return r
		}
		replicas := []*Replica{start(), start(), start(), start()}

		written := map[string]Record{}
		highest := map[string]*entry{}
		for range 200 {
			i, other := random.IntN(4), replicas[random.IntN(4)]
			r, key := replicas[i], fmt.Sprint(random.IntN(30))
			_, isWritten := written[key]

			switch op := random.IntN(10); {
			case op < 4:
				pull(t, r, other, now)
			case op == 4 && r != other:
				pull(t, other, r, now)
				replicas[i] = start()
			case op == 5 && !isWritten:
				rec := Record{Kind: Value, Key: key, Value: "real"}
				if random.IntN(2) == 0 {
					rec = Record{Kind: Tombstone, Key: key, TTL: time.Hour}
				}
				r.Write(rec, false, now)
				written[key] = rec
			default:
				value := fmt.Sprint("default ", random.IntN(3))
				writeDefault(t, r, key, value, now)

				w, seq := identifyDefault(key, value)
				e := &entry{value: value, history: &history{writer: w}, seq: seq}
				if highest[key] == nil || e.beats(highest[key]) {
					highest[key] = e
				}
			}

			now = now.Add(time.Second)
			r.Expire(now)
		}

		want := map[string]string{}
		for key, e := range highest {
			want[key] = e.value
		}
		for key, rec := range written {
			want[key] = rec.Value
			if rec.Kind == Tombstone {
				delete(want, key)
			}
		}

		for range 2 {
			for _, r := range replicas {
				for _, source := range replicas {
					pull(t, r, source, now)
				}
			}
		}
		for _, r := range replicas {
			r.Expire(now.Add(removalDelay))
			require.Equal(t, replicas[0].Digest(), r.Digest(), "seed %d", seed)
			require.Equal(t, want, maps.Collect(r.Prefix("")), "seed %d", seed)
		}
	}
}

// The vector is also listed in docs/protocol/gossip-map.md. A default needs no format of its own, and
// ranks last by the general order alone.
func TestDefaultIsAnOrdinaryValue(t *testing.T) {
	r := newReplica(1)
	writeDefault(t, r, "k", "v", epoch)
	update := r.Answer(&Message{Type: TypePull, Buckets: math.MaxUint64}, epoch, 0)
	require.Equal(t, "03000000000000000033000101e0d2d6bb879484883b0000016b0176", hex.EncodeToString(update.Encode()))

	lowestReal := &entry{history: &history{writer: Writer{ID: Buckets}}, seq: 1}
	require.True(t, lowestReal.beats(r.entries.get("k")))
}

// The peers notice the departure of a writer at different times, and a default arrives in between.
func TestDefaultKeepsTheTimestampOfARemovedValue(t *testing.T) {
	fast, a, b := newReplica(1), newReplica(2), newReplica(3)
	fast.config.Clock = func() uint64 { return 1e9 }
	fast.Write(Record{Kind: Value, Key: "leader", Value: "fast"}, true, epoch)
	pull(t, a, fast, epoch)
	pull(t, b, fast, epoch)

	a.config.Present = func(Writer) bool { return false }
	a.DropAbsent(epoch)
	writeDefault(t, a, "leader", "nobody", epoch)
	a.Write(Record{Kind: Value, Key: "leader", Value: "a"}, false, epoch)

	pull(t, b, a, epoch)
	require.Equal(t, map[string]string{"leader": "a"}, maps.Collect(b.Prefix("")))
}

func TestDefaultsAreBounded(t *testing.T) {
	a, b := newReplica(1), newReplica(2)
	var err error
	for i := 0; err == nil; i++ {
		_, err = a.WriteDefault(fmt.Sprint(i), "", epoch)
	}
	require.ErrorIs(t, err, errTooManyDefaults)
	require.InDelta(t, 120_000, a.Len(), 10_000)
	writeDefault(t, a, "0", "", epoch) // a known default needs no room

	// Each default needs a summary, so one pull covers only a part of the buckets.
	for range 4 {
		pull(t, b, a, epoch)
	}
	require.Equal(t, a.Digest(), b.Digest())
}

package replica

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// requireSums compares the digest and the summaries with hashes that are computed from the entries, as
// section 5 of docs/protocol/gossip-map.md defines them.
func requireSums(t *testing.T, r *Replica, random *rand.Rand) {
	var want Digest
	for i, bucket := range r.buckets {
		for _, h := range bucket {
			scan := func(first, last uint64) (sum uint64) {
				for _, e := range h.log {
					if !e.dead && first <= e.seq && e.seq <= last {
						sum += h.hash(e.seq)
					}
				}
				return sum
			}

			want[i] += scan(1, maxSeq)
			for _, in := range h.seen {
				want[i] += mix(h.hash(in.first) + in.last)
			}

			// Reading extends the sums, so some writers are skipped to leave their sums incomplete.
			if random.IntN(2) == 0 {
				continue
			}
			first := 1 + random.Uint64N(h.seen[len(h.seen)-1].last)
			last := first + random.Uint64N(300)
			require.Equal(t, scan(first, last), h.sumRange(first, last))

			if random.IntN(4) == 0 {
				var covered intervals
				for _, rec := range h.summarize(random.IntN(2) == 0) {
					require.Equal(t, scan(rec.First, rec.Last), rec.Hash)
					covered.add(rec.First, rec.Last)
				}
				require.Equal(t, h.seen, covered)
			}
		}
	}
	require.Equal(t, want, r.Digest())
}

// TestSumsOfLongLogs delivers writes out of order, while entries are replaced, expire and leave with their owner.
func TestSumsOfLongLogs(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	a, b, now := newReplica(1), newReplica(2), epoch

	var delayed []*Message
	for step := range 6_000 {
		rec := Record{Kind: Value, Key: fmt.Sprint(random.IntN(1000)), TTL: time.Duration(random.IntN(5)) * time.Minute}
		pages, _ := a.Pages([]Span{a.Write(rec, step%4 == 0, now)}, 1, now)
		delayed = append(delayed, pages[0])
		if len(delayed) > 20 {
			i := random.IntN(len(delayed))
			b.Merge(delayed[i].Sections, now)
			delayed = append(delayed[:i], delayed[i+1:]...)
		}

		if step%2500 == 2499 {
			b.config.Present = func(Writer) bool { return false }
			b.DropAbsent(now)
			b.config.Present = a.config.Present
		}
		if step%700 == 0 {
			pull(t, b, a, now)
		}
		if step%25 == 0 {
			now = now.Add(time.Second)
			for _, r := range []*Replica{a, b} {
				r.Expire(now)
				requireSums(t, r, random)
			}
		}
	}
}

// churned returns two equal replicas, in which a third of the values have been replaced.
func churned(t testing.TB, size int) (a, b *Replica) {
	a, b = newReplica(1), newReplica(2)
	for i := range size {
		a.Write(Record{Kind: Value, Key: fmt.Sprint(i)}, false, epoch)
	}
	for i := 0; i < size; i += 3 {
		a.Write(Record{Kind: Value, Key: fmt.Sprint(i)}, false, epoch)
	}

	pull(t, b, a, epoch)
	return a, b
}

func TestConfirmationDoesNotGrowWithTheMap(t *testing.T) {
	for _, size := range []int{1_000, 10_000} {
		a, b := churned(t, size)
		pending, digest := a.Handover(), a.Digest().Flushing()
		request := transmit(t, b.Pull(&digest, 0, false))
		require.Less(t, len(request.Encode()), 40)

		pending.Confirm(request)
		require.Empty(t, pending)

		a.Write(Record{Kind: Value, Key: "1"}, false, epoch)
		require.Empty(t, a.Answer(request, epoch, 0).Sections, "a write has overtaken the pull")
	}
}

func TestFlushRepairsAPeerThatIsBehind(t *testing.T) {
	a, b := churned(t, 1_000)
	a.Write(Record{Kind: Value, Key: "1"}, false, epoch)
	pending, digest := a.Handover(), a.Digest().Flushing()

	request := b.Pull(&digest, 0, false)
	pending.Confirm(request)
	require.NotEmpty(t, pending)

	b.Merge(a.Answer(request, epoch, 0).Sections, epoch)
	pending.Confirm(b.Pull(&digest, 0, false))
	require.Empty(t, pending)
}

// BenchmarkRepair pulls one write whose broadcast was lost.
func BenchmarkRepair(b *testing.B) {
	for _, size := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			source, r := churned(b, size)
			for b.Loop() {
				source.Write(Record{Kind: Value, Key: fmt.Sprint(rand.IntN(size))}, false, epoch)
				pull(b, r, source, epoch)
			}
		})
	}
}

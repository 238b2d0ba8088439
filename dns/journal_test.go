package dns

import (
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func randomBatch(r *rand.Rand) batch {
	u := batch{at: time.UnixMilli(r.Int64N(1 << 42)), peers: r.IntN(1000), parts: map[peer.Name]part{}}
	for range r.IntN(4) {
		origin := peer.Name(1 + r.IntN(5))
		p := part{since: time.UnixMilli(r.Int64N(1 << 42)), list: []byte{}}
		for _, e := range numberedEntries(origin, r.IntN(3)) {
			p.list = appendEntry(p.list, e)
		}
		u.parts[origin] = p
	}
	return u
}

// TestJournal checks that later parts replace earlier parts, and that a flipped bit or a cut batch yields nothing.
func TestJournal(t *testing.T) {
	header := journalHeader(peer1, "boot")
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		data, last, parts := slices.Clone(header), 0, map[peer.Name]part{}
		var want batch
		for range 1 + r.IntN(5) {
			want, last = randomBatch(r), len(data)
			data = want.appendTo(data)
			for origin, p := range want.parts {
				parts[origin] = p
			}
		}
		want.parts = parts
		got, err := replayJournal(data, header)
		require.NoError(t, err)
		require.Equal(t, want, got, "seed %d", seed)

		got, err = replayJournal(data[:last+1+r.IntN(len(data)-last-1)], header)
		require.Error(t, err)
		require.Zero(t, got)

		data[r.IntN(len(data))] ^= 1 << r.IntN(8)
		got, _ = replayJournal(data, header)
		require.Zero(t, got, "seed %d", seed)
	}
}

// FuzzBatch starts below the checksum, which the fuzzer could not match.
func FuzzBatch(f *testing.F) {
	for seed := range uint64(5) {
		data := randomBatch(rand.New(rand.NewPCG(seed, 0))).appendTo(nil)
		f.Add(data[4 : len(data)-4])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		_, _ = replayJournal(body, nil)
		table, _ := newTestTable(t)
		u := batch{parts: map[peer.Name]part{}}
		u.apply(body)
		for origin, p := range u.parts {
			table.loadPart(origin, p, time.Unix(vectorClock, 0))
		}
		require.Empty(t, read(t, table.state).Entries, "remembered entries are not gossiped")
	})
}

func FuzzListResponse(f *testing.F) {
	f.Add(appendEntry(nil, numberedEntries(peer2, 1)[0]))
	f.Add(appendEntry(nil, numberedEntries(peer3, 1)[0]))
	f.Fuzz(func(t *testing.T, list []byte) {
		table, _ := newTestTable(t, peer2, peer3)
		_ = table.onUnicast(peer2, append([]byte{listResponse}, list...))
		for _, e := range table.Entries() {
			require.Equal(t, peer2, e.Origin, "a peer lists only its own entries")
		}
	})
}

// BenchmarkMemory measures the file of a cluster with 300 hosts and 50,000 names.
func BenchmarkMemory(b *testing.B) {
	c := Config{Bus: &recorder{self: peer1}, Memory: Memory{File: filepath.Join(b.TempDir(), "names"), MaxAge: time.Hour}}
	open := func() *Table {
		table, err := New(c)
		require.NoError(b, err)
		return table
	}
	full := open()
	for origin := range peer.Name(300) {
		full.put(numberedEntries(origin+1, 167)...)
	}
	full.save()
	b.Run("new", func(b *testing.B) {
		for b.Loop() {
			open()
		}
	})
	b.Run("load", func(b *testing.B) {
		for b.Loop() {
			open().load()
		}
	})
	b.Run("save-change", func(b *testing.B) {
		for b.Loop() {
			full.file.markChanged(1)
			full.save()
		}
	})
}

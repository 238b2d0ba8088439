package replica

import (
	"encoding/hex"
	"fmt"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

var epoch = time.Unix(1e9, 0)

func newReplica(id uint64) *Replica {
	return New(Config{
		Self:    Writer{ID: Buckets + id, Owner: peer.Name(id)},
		Present: func(Writer) bool { return true }, Changed: func(string, bool, bool) {},
		Clock: func() uint64 { return 1 },
	})
}

func transmit(t testing.TB, m *Message) *Message {
	m, err := new(Replica).Decode(m.Encode())
	require.NoError(t, err)
	return m
}

// pull brings r up to date with source, and returns the bytes that this took in both directions.
func pull(t testing.TB, r, source *Replica, now time.Time) (bytes int) {
	for digest := source.Digest(); ; {
		request := r.Pull(&digest, 0, false)
		if request == nil {
			return bytes
		}
		page := transmit(t, source.Answer(transmit(t, request), now, 0))
		bytes += len(request.Encode()) + len(page.Encode())
		if progress, _ := r.Merge(page.Sections, now); !progress || !page.More {
			return bytes
		}
	}
}

// TestRandomHistories delivers broadcasts late, twice or never, among replicas with random clocks. No
// replica may return to a value that it has dropped, and all replicas must converge.
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(100) {
		random, now := rand.New(rand.NewPCG(seed, 0)), epoch
		var replicas []*Replica
		for id := range uint64(4) {
			r, shown := newReplica(id+1), map[string]bool{}
			r.config.Changed = func(key string, _, exists bool) {
				if value, _ := r.Get(key); exists {
					require.False(t, shown[value], "seed %d: %s was resurrected", seed, value)
					shown[value] = true
				}
			}
			r.config.Clock = func() uint64 { return random.Uint64N(1000) }
			replicas = append(replicas, r)
		}
		var sent []*Message
		for step := range 300 {
			now = now.Add(time.Second)
			r := replicas[random.IntN(4)]
			r.Expire(now)
			requireSums(t, r, random)
			rec := Record{Kind: Value, Key: fmt.Sprint(random.IntN(20)), Value: fmt.Sprint(step)}
			if random.IntN(5) == 0 {
				_, err := r.WriteDefault(rec.Key, fmt.Sprint("default ", rec.Key, " ", random.IntN(3)), now)
				require.NoError(t, err)
				continue
			}
			switch op := random.IntN(10); {
			case op == 0:
				pull(t, r, replicas[random.IntN(4)], now)
				continue
			case op < 5 && len(sent) > 0:
				r.Merge(sent[random.IntN(len(sent))].Sections, now)
				continue
			case op == 5:
				rec.Kind, rec.Value, rec.TTL = Tombstone, "", 5*time.Second
			case op == 6:
				rec.TTL = 20 * time.Second
			}
			pages, _ := r.Pages([]Span{r.Write(rec, step%5 == 0, now)}, 1, now)
			sent = append(sent, transmit(t, pages[0]))
			value, _ := r.Get(rec.Key)
			require.Equal(t, rec.Value, value, "seed %d: a local write must win", seed)
		}
		for range 3 {
			for _, r := range replicas {
				for _, source := range replicas {
					pull(t, r, source, now)
				}
			}
		}
		for _, r := range replicas {
			r.Expire(now.Add(time.Minute))
			require.Equal(t, replicas[0].Digest(), r.Digest(), "seed %d", seed)
			require.Equal(t, maps.Collect(replicas[0].Prefix("")), maps.Collect(r.Prefix("")), "seed %d", seed)
			require.Zero(t, r.Tombstones())
		}
	}
}

func TestOnlyDifferencesAreSent(t *testing.T) {
	a, b := newReplica(1), newReplica(2)
	for i := range 20_000 {
		a.Write(Record{Kind: Value, Key: fmt.Sprint(i), Value: "0123456789abcdef0123456789abcdef"}, false, epoch)
	}
	require.Greater(t, pull(t, b, a, epoch), 2*pageSize)
	require.Zero(t, pull(t, b, a, epoch))

	a.Write(Record{Kind: Value, Key: "7", Value: "new"}, false, epoch)
	a.Write(Record{Kind: Tombstone, Key: "12345", TTL: time.Second}, false, epoch)
	now := epoch.Add(time.Hour)
	a.Expire(now)
	require.Less(t, pull(t, b, a, now), 1200)
	b.Expire(now.Add(removalDelay))
	require.Equal(t, maps.Collect(a.Prefix("")), maps.Collect(b.Prefix("")))
}

func TestGapsAreBounded(t *testing.T) {
	a, b := newReplica(1), newReplica(2)
	for i := range 4 * maxIntervals {
		span := a.Write(Record{Kind: Value, Key: fmt.Sprint(i)}, false, epoch)
		if pages, _ := a.Pages([]Span{span}, 1, epoch); i%2 == 1 {
			b.Merge(pages[0].Sections, epoch)
		}
	}
	require.Equal(t, maxIntervals, b.Len())
	pull(t, b, a, epoch)
	require.Equal(t, a.Digest(), b.Digest())
}

// The vectors are also listed in docs/protocol/gossip-map.md.
var vectors = map[string]*Message{
	"03000000000000000001000301000500016b01760300010200" + "06e807016a": {Type: TypeUpdate, Sections: []Section{{Writer{ID: 1}, []Record{
		{Kind: Value, First: 1, Last: 1, Time: 5, Key: "k", Value: "v"},
		{Kind: Dead, First: 2, Last: 3},
		{Kind: Tombstone, First: 4, Last: 4, Time: 6, TTL: time.Second, Key: "j"},
	}}}},
	"0200000000000000020000000000000001" + "0a000000000000000b01" + "0400030000000000000009": {Type: TypePull, Buckets: 2, Sections: []Section{
		{Writer{1, 10, 11}, []Record{{Kind: Summary, First: 1, Last: 4, Hash: 9}}},
	}},
	"010a000000000000000700000000000000020000000000000009": {Type: TypeDigest, From: 10, Nonce: 7, Digest: Digest{1: 9}},
}

func TestVectors(t *testing.T) {
	for text, m := range vectors {
		require.Equal(t, text, hex.EncodeToString(m.Encode()))
		require.Equal(t, m, transmit(t, m))
		_, err := new(Replica).Decode(m.Encode()[:len(text)/2-1])
		require.ErrorContains(t, err, "unexpected end")
	}
}

func FuzzMessage(f *testing.F) {
	for _, m := range vectors {
		f.Add(m.Encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := new(Replica).Decode(b)
		if err != nil {
			return
		}
		require.Equal(t, m, transmit(t, m))
		r, other := newReplica(1<<40), newReplica(1<<41)
		r.Write(Record{Kind: Value, Key: "k"}, false, epoch)
		writeDefault(t, r, "j", "v", epoch)
		switch m.Type {
		case TypeUpdate:
			r.Merge(m.Sections, epoch)
			changed, _ := r.Merge(m.Sections, epoch)
			require.False(t, changed, "merging is idempotent")
		case TypePull:
			transmit(t, r.Answer(m, epoch, 1<<64-1))
		}
		pull(t, other, r, epoch)
		r.Expire(epoch.Add(maxTTL))
		require.Zero(t, r.Tombstones())
	})
}

func TestHashCollision(t *testing.T) {
	table, squatter, e := newTable(), &entry{key: "squatter"}, &entry{key: "k"}
	table.byHash[maphash.String(table.seed, "k")] = squatter
	require.Nil(t, table.get("k"))
	table.put(e)
	require.Same(t, e, table.get("k"))
	table.delete(e)
	require.Nil(t, table.get("k"))
	require.Len(t, table.byHash, 1)
}

// A peer with a fast clock writes a key and leaves. The peers do not all notice that at the same time,
// and the next write to the key must not lose against the leftover.
func TestWriteAfterFastClockHasLeft(t *testing.T) {
	fast, a, b := newReplica(1), newReplica(2), newReplica(3)
	fast.config.Clock = func() uint64 { return 1e9 }
	fast.Write(Record{Kind: Value, Key: "leader", Value: "fast"}, true, epoch)
	pull(t, a, fast, epoch)
	pull(t, b, fast, epoch)
	a.config.Present = func(Writer) bool { return false }
	a.DropAbsent(epoch)
	require.Zero(t, a.Len())
	a.Write(Record{Kind: Value, Key: "leader", Value: "a"}, false, epoch)
	pull(t, b, a, epoch)
	require.Equal(t, map[string]string{"leader": "a"}, maps.Collect(b.Prefix("")))
}

// A value from a fast clock was deleted, and its tombstone has expired. A peer that still has the value
// must not let it beat the next write.
func TestDeadValueFromFastClock(t *testing.T) {
	fast, a, stale := newReplica(1), newReplica(2), newReplica(3)
	fast.config.Clock = func() uint64 { return 1e9 }
	fast.Write(Record{Kind: Value, Key: "k", Value: "fast"}, false, epoch)
	pull(t, a, fast, epoch)
	pull(t, stale, fast, epoch)
	a.Write(Record{Kind: Tombstone, Key: "k", TTL: time.Second}, false, epoch)
	now := epoch.Add(time.Hour)
	a.Expire(epoch.Add(time.Second))
	a.Expire(now)
	a.Write(Record{Kind: Value, Key: "k", Value: "a"}, false, now)
	pull(t, stale, a, now)
	stale.Expire(now.Add(time.Minute))
	require.Equal(t, map[string]string{"k": "a"}, maps.Collect(stale.Prefix("")))
}

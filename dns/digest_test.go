package dns

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// tableWith returns a table that knows peer2 and peer3, and has received entries from a neighbour.
func tableWith(t testing.TB, entries ...Entry) *Table {
	table, _ := newTestTable(t, peer2, peer3)
	_, err := receiver{table}.OnGossip(encode(vectorClock, entries)[0])
	require.NoError(t, err)
	return table
}

func digestWith(t testing.TB, entries ...Entry) []byte {
	return tableWith(t, entries...).state.Digest()
}

var webEntry = Entry{Hostname: "web.weave.local.", Origin: peer2, Owner: "c1", Addr: netip.MustParseAddr("10.32.0.1")}

// The expected value was computed from the specification with another implementation of SHA-256.
func TestDigestVector(t *testing.T) {
	require.Equal(t, "01020000000200d94bf8865db3f200", fmt.Sprintf("%x", digestWith(t, webEntry)))
}

func TestDigestCoversEachField(t *testing.T) {
	for field, change := range map[string]func(*Entry){
		"name":      func(e *Entry) { e.Hostname = "www.weave.local." },
		"origin":    func(e *Entry) { e.Origin = peer3 },
		"owner":     func(e *Entry) { e.Owner = "c2" },
		"address":   func(e *Entry) { e.Addr = e.Addr.Next() },
		"version":   func(e *Entry) { e.Version++ },
		"tombstone": func(e *Entry) { e.Tombstone = vectorClock },
	} {
		other := webEntry
		change(&other)
		require.NotEqual(t, digestWith(t, webEntry), digestWith(t, other), field)
	}
}

func TestDigestIgnoresHarmlessDifferences(t *testing.T) {
	upper, ancient, v6 := webEntry, webEntry, webEntry
	upper.Hostname = "WEB.weave.local."
	ancient.Origin, ancient.Tombstone = peer3, vectorClock-2*tombstoneAge
	v6.Addr = netip.MustParseAddr("fd00::1")
	table := tableWith(t, upper)
	table.put(ancient, v6)
	require.Equal(t, digestWith(t, webEntry), table.state.Digest())
}

func TestNewTableHasNoDigest(t *testing.T) {
	table, _ := newTestTable(t)
	require.NoError(t, table.Register("own.weave.local", "c", addrOf(1)))
	require.Empty(t, table.state.Digest())
}

func TestPendingEntriesAreNotFetchedAgain(t *testing.T) {
	table, _ := newTestTable(t)
	_, err := receiver{table}.OnGossip(encode(vectorClock, []Entry{webEntry})[0])
	require.NoError(t, err)
	require.Empty(t, table.Entries())
	require.Equal(t, digestWith(t, webEntry), table.state.Digest())

	table.cfg.Now = func() time.Time { return time.Unix(vectorClock, 0).Add(2 * pendingFor) }
	require.Equal(t, digestWith(t), table.state.Digest(), "expired entries have to be fetched")
}

func TestDiffOmitsEqualOrigins(t *testing.T) {
	other := webEntry
	other.Origin = peer3
	table := tableWith(t, webEntry, other)
	diff, err := table.state.Diff(digestWith(t, webEntry))
	require.NoError(t, err)
	require.Equal(t, []Entry{other}, read(t, diff).Entries)

	diff, err = table.state.Diff([]byte{digestFormat + 1})
	require.NoError(t, err)
	require.Len(t, read(t, diff).Entries, 2, "a later format gets everything")

	_, err = table.state.Diff([]byte{digestFormat, 0})
	require.ErrorIs(t, err, errMalformed)
}

// Merging a diff has the same result as merging the complete table.
func TestDiffIsSufficient(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	random := func() (list []Entry) {
		for range rng.IntN(5) {
			e := webEntry
			e.Origin, e.Addr = []peer.Name{peer2, peer3}[rng.IntN(2)], addrOf(rng.IntN(2))
			e.Version, e.Tombstone = rng.Int64N(2), rng.Int64N(2)*vectorClock
			list = append(list, e)
		}
		return list
	}
	for range 500 {
		ours, theirs := random(), random()
		to := tableWith(t, ours...)
		from := tableWith(t, theirs...)
		diff, err := from.state.Diff(to.state.Digest())
		require.NoError(t, err)
		if diff != nil {
			_, err = receiver{to}.OnGossip(diff.Encode()[0])
			require.NoError(t, err)
		}
		want := tableWith(t, append(ours, theirs...)...)
		require.Equal(t, want.Entries(), to.Entries())
		require.Equal(t, want.state.Digest(), to.state.Digest())
	}
}

func FuzzDigest(f *testing.F) {
	f.Add(digestWith(f, webEntry))
	f.Fuzz(func(t *testing.T, b []byte) {
		if sums, _ := decodeDigest(b); sums != nil {
			again, err := decodeDigest(sums.encode())
			require.NoError(t, err)
			require.Equal(t, sums, again)
		}
	})
}

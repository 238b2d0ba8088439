package identity

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

func TestOutranks(t *testing.T) {
	best := []Instance{ // in order of rank
		{UID: 9, Started: 90, Joined: 91}, {UID: 8, Started: 5, Joined: 95}, {UID: 7, Started: 1}, {UID: 1, Started: 2}, {UID: 2, Started: 2},
	}
	for i, a := range best {
		for j, b := range best {
			require.Equal(t, i < j, a.Outranks(b), "%v against %v", a, b)
		}
		unknown := Instance{UID: 3}
		require.Equal(t, a, Judge(1, a, unknown).Original)
		require.Equal(t, unknown, Judge(1, unknown, a).Original)
	}
}

// TestNeverBothEvicted presents each instance with a verdict that may predate the other's joining.
func TestNeverBothEvicted(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		var now, earlier [2]Instance
		for i := range now {
			now[i] = Instance{UID: peer.UID(i + 1), Started: 1 + r.Int64N(3), Joined: r.Int64N(4)}
			earlier[i] = now[i]
			earlier[i].Joined *= r.Int64N(2)
		}
		evicted := func(i int) bool { return Conflict{1, earlier[1-i], earlier[i]}.Evicts(1, now[i], time.Time{}) }
		require.False(t, evicted(0) && evicted(1), "%v, earlier %v", now, earlier)
	}
}

func TestUnknownRankEvictsOnlyNewcomers(t *testing.T) {
	joined := time.Unix(1000, 0)
	self := Instance{UID: 2, Started: 1, Joined: joined.UnixNano()}
	c := Conflict{Name: 1, Original: Instance{UID: 3}, Duplicate: self}
	require.True(t, c.Evicts(1, self, joined.Add(time.Second)))
	require.False(t, c.Evicts(1, self, joined.Add(newcomerPeriod)))
	require.False(t, c.Evicts(5, self, joined))
}

func TestLogIsBounded(t *testing.T) {
	var l Log
	now := time.Unix(0, 0)
	for i := range 3 * MaxConflicts {
		c := Conflict{Name: 1, Duplicate: Instance{UID: peer.UID(i)}}
		require.True(t, l.Add(c, now))
		require.False(t, l.Add(c, now))
		require.Equal(t, c, l.Recent(now)[0].Conflict)
	}
	require.Len(t, l.Recent(now.Add(Retention)), MaxConflicts)
	require.Empty(t, l.Recent(now.Add(Retention+1)))
}

func FuzzParse(f *testing.F) {
	m := Message{Report, 7, Conflict{5, Instance{1, "one", "192.0.2.1:6783", 2, 3}, Instance{4, "two", "", 5, 0}}}
	got, err := Parse(m.Encode())
	require.NoError(f, err)
	require.Equal(f, m, got)
	for n := range len(m.Encode()) {
		_, err := Parse(m.Encode()[:n])
		require.ErrorIs(f, err, reason.ErrMalformed)
	}
	f.Add(m.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, err := Parse(b); err == nil {
			require.True(t, bytes.HasPrefix(b, m.Encode()))
		}
	})
}

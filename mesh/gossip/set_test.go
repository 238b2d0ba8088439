package gossip

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSet(t *testing.T) {
	s := Set{"b", "a", "b"}
	union, more := s.Merge(Set{"a"})
	require.Equal(t, Set{"a", "b"}, union)
	require.False(t, more)
	union, more = s.Merge(Set{"c", ""})
	require.Equal(t, Set{"", "a", "b", "c"}, union)
	require.True(t, more)
	require.Equal(t, Set{"b", "a", "b"}, s, "neither is changed")

	union = append(union, "\xff not UTF-8")
	b, err := union.MarshalBinary()
	require.NoError(t, err)
	got, err := DecodeSet(b)
	require.NoError(t, err)
	require.Equal(t, union, got)
}

func TestSetMergeMatchesSorting(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	sorted := func(s Set) Set { return slices.Compact(slices.Sorted(slices.Values(s))) }
	randomSet := func() (s Set) {
		for range random.IntN(12) {
			s = append(s, fmt.Sprint(random.IntN(12)))
		}
		if random.IntN(2) == 0 {
			return sorted(s)
		}
		return s
	}

	for range 2000 {
		a, b := randomSet(), randomSet()
		before := slices.Concat(a, b)
		want := sorted(before)

		union, more := a.Merge(b)
		require.Equal(t, want, union, "%q and %q", a, b)
		require.Equal(t, len(want) > len(sorted(a)), more)
		require.Equal(t, before, slices.Concat(a, b), "neither is changed")
		require.Equal(t, len(union), cap(union), "appending to a shared value must copy it")
	}
}

func numberedSet(size int) (s Set) {
	for i := range size {
		s = append(s, fmt.Sprintf("guest-%06d", i))
	}
	return s
}

func TestSetIsCopiedAtMostOnce(t *testing.T) {
	s := numberedSet(3000)
	added, known := Set{"guest-001000a"}, Set{"guest-001000"}
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { s.Merge(added) }), 2.0)
	require.Zero(t, testing.AllocsPerRun(10, func() { s.Merge(known) }))
	require.Zero(t, testing.AllocsPerRun(10, func() { s.Merge(s) }))
}

func BenchmarkSetAdd(b *testing.B) {
	for _, size := range []int{300, 3000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			s := numberedSet(size)
			added := Set{s[size/2] + "a"}
			b.ReportAllocs()
			for b.Loop() {
				s.Merge(added)
			}
		})
	}
}

func FuzzDecodeSet(f *testing.F) {
	f.Add([]byte("\x01a\x00"))
	f.Add([]byte("\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01a"))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := DecodeSet(b)
		if err != nil {
			return
		}
		_, more := s.Merge(s)
		require.False(t, more)
	})
}

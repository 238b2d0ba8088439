package near

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const ms = time.Millisecond

func itself(d time.Duration) time.Duration { return d }

func TestSortGroups(t *testing.T) {
	for name, groups := range map[string][][]time.Duration{
		"this host and its site": {{0, ms, 3 * ms}, {30 * ms}, {150 * ms, 170 * ms}},
		"a branch":               {{30 * ms, 36 * ms}, {90 * ms}},
		"a satellite link":       {{600 * ms, 680 * ms}},
		"groups do not chain":    {{ms, 5 * ms}, {9 * ms, 13 * ms}},
		"a negative distance":    {{-time.Second, ms}, {30 * ms}},
	} {
		t.Run(name, func(t *testing.T) {
			items := slices.Concat(groups...)
			slices.Reverse(items)

			first := map[time.Duration]bool{}
			for range 200 {
				require.Equal(t, len(groups[0]), Sort(items, itself))
				first[items[0]] = true

				rest := items
				for _, group := range groups {
					require.ElementsMatch(t, group, rest[:len(group)])
					rest = rest[len(group):]
				}
			}
			require.Len(t, first, len(groups[0]), "each of the nearest items is sometimes first")
		})
	}
	require.Zero(t, Sort(nil, itself))
}

func TestEstimateFollowsLastingChanges(t *testing.T) {
	var e Estimate
	now := time.Now()
	observe := func(rtt time.Duration, seconds int) time.Duration {
		for range seconds {
			now = now.Add(time.Second)
			e.Observe(now, rtt)
		}
		return e.Distance()
	}

	require.Equal(t, 160*ms, observe(160*ms, 1))
	require.Equal(t, 30*ms, observe(30*ms, 1), "the direct path has opened")
	require.Equal(t, 30*ms, observe(33*ms, 600), "a small change")
	require.Equal(t, 30*ms, observe(300*ms, 50), "a brief detour")
	require.Equal(t, 30*ms, observe(30*ms, 1))
	require.Equal(t, 30*ms, observe(90*ms, 50), "the earlier detour does not count")
	require.Equal(t, 90*ms, observe(300*ms, 15))
}

// The second host is at the limit of the first, where jitter has the most effect.
func TestJitterDoesNotFlap(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		base := time.Duration(1+random.IntN(100)) * ms
		hosts := []*Estimate{{}, {}}
		now := time.Now()

		var changes, before int
		for second := range 3600 {
			now = now.Add(time.Second)
			for i, rtt := range []time.Duration{base, Limit(base)} {
				hosts[i].Observe(now, rtt+time.Duration(random.Int64N(int64(10*ms+base/2))))
			}

			nearest := Sort(slices.Clone(hosts), (*Estimate).Distance)
			if second > 60 && nearest != before {
				changes++
			}
			before = nearest
		}
		require.LessOrEqual(t, changes, 1, "seed %d", seed)
	}
}

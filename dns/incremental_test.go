package dns

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// countedPresence is a presence.Source that counts the questions.
type countedPresence struct {
	states map[peer.Name]presence.State
	asked  int
}

func (p *countedPresence) Changed() <-chan struct{} { return nil }

func (p *countedPresence) Of(name peer.Name) presence.Presence {
	p.asked++
	return presence.Presence{State: p.states[name]}
}

// TestIncrementalStateMatchesAScan changes the records at random, and compares the digests and the lookups with
// results that are computed from all entries.
func TestIncrementalStateMatchesAScan(t *testing.T) {
	names := []string{"a.d.", "a.d.", "A.d.", "b.d.", notReadyName, unhealthyName, unhealthyName}
	origins := []peer.Name{peer1, peer2, peer3}
	addrs := []netip.Addr{addrOf(1), addrOf(2), addrOf(3), netip.MustParseAddr("fd00::1")}
	states := []presence.State{presence.Present, presence.Suspect, presence.Forwarding, presence.Detached}
	removals := []int64{0, 0, 0, 0, vectorClock, vectorClock - tombstoneAge, vectorClock + tombstoneAhead}

	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		source := &countedPresence{states: map[peer.Name]presence.State{}}
		r := newRecords("d.", peer1)
		r.presence = source

		for step := range 200 {
			e := Entry{
				Hostname: oneOf(random, names), Origin: oneOf(random, origins), Owner: fmt.Sprint(random.IntN(2)),
				Addr: oneOf(random, addrs), Version: int64(step), Tombstone: oneOf(random, removals),
			}
			switch random.IntN(12) {
			case 0:
				r.dropOrigin(e.Origin, len(r.all))
			case 1:
				r.remember(e)
			case 2:
				source.states[e.Origin] = oneOf(random, states)
				r.left[e.Origin] = random.IntN(3) == 0
			default:
				r.merge(e)
			}

			requireSums(t, r, vectorClock+random.Int64N(3)-1)
			got, _ := r.lookup("a.d.", nil)
			require.True(t, slices.Equal(scanAddresses(r, "a.d."), got), "seed %d, step %d", seed, step)
		}

		for _, origin := range origins {
			r.dropOrigin(origin, len(r.all))
		}
		require.Empty(t, r.sums4)
		require.Empty(t, r.sums6)
	}
}

func oneOf[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }

func requireSums(t *testing.T, r *records, now int64) {
	for _, s := range []*state{{v6: false}, {v6: true}} {
		want, got := originSums{}, originSums{}
		for _, rec := range r.all {
			if s.has(rec, now) {
				want[rec.Origin] += rec.hash()
			}
		}
		for origin, running := range r.sumsOf(s.v6) {
			if sum := running.at(now); sum != 0 {
				got[origin] = sum
			}
		}
		require.Equal(t, want, got)
	}
}

// scanAddresses applies the rules of records.answering without the indexes of names.
func scanAddresses(r *records, name string) []netip.Addr {
	var recs []*record
	for _, rec := range r.all {
		if rec.Live() && rec.key.name == name {
			recs = append(recs, rec)
		}
	}

	var working, failing [originNone][]netip.Addr
	confirmed := false
	for _, rec := range recs {
		state, health := r.rank(rec.Origin, hasSeveralOrigins(recs)), r.health(rec.key)
		if health == Unhealthy {
			failing[state] = append(failing[state], rec.Addr)
		} else {
			working[state] = append(working[state], rec.Addr)
		}
		confirmed = confirmed || (health == Healthy && state <= originDetached)
	}

	filled := func(addrs []netip.Addr) bool { return len(addrs) > 0 }
	w, f := slices.IndexFunc(working[:], filled), slices.IndexFunc(failing[:], filled)
	var addrs []netip.Addr
	if w >= 0 {
		addrs = working[w]
	}
	if f >= 0 && !confirmed && (w < 0 || f <= w) {
		addrs = append(addrs, failing[f]...)
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}

func TestLookupAsksOnceAboutEachOrigin(t *testing.T) {
	table, _ := newTestTable(t)
	source, measured := &countedPresence{}, 0
	table.recs.presence = source
	table.recs.distance = func(peer.Name) time.Duration {
		measured++
		return 0
	}
	for i := range 500 {
		table.put(Entry{"web.weave.local.", []peer.Name{peer2, peer3}[i%2], "c", addrOf(i), 0, 0})
	}

	addrs, _ := table.Lookup("web.weave.local")
	require.Len(t, addrs, 500)
	require.Equal(t, 2, source.asked)
	require.Equal(t, 2, measured)
}

// The test removes the records behind the table's back, so any scan would give another result.
func TestIdleWorkReadsNoRecords(t *testing.T) {
	table := tableWith(t, webEntry)
	require.NoError(t, table.Register("own.weave.local", "c", addrOf(2)))
	digest := table.state.Digest()
	clear(table.recs.all)
	clear(table.recs.origins)

	require.Equal(t, digest, table.state.Digest())
	require.Equal(t, 1, table.Status().Own)
}

func TestRemovalUsesTheSmallestIndex(t *testing.T) {
	table, _ := newTestTable(t)
	for i := range 100 {
		require.NoError(t, table.Register(fmt.Sprintf("n%d.weave.local", i), "proxy", addrOf(1)))
		require.NoError(t, table.Register("web.weave.local", fmt.Sprint("c", i), addrOf(1)))
	}

	for _, m := range []Match{{Name: "n7.weave.local.", Owner: "proxy", Addr: addrOf(1)}, {Name: "web.weave.local.", Owner: "c7", Addr: addrOf(1)}} {
		require.Len(t, table.recs.candidates(m), 1, m)
		require.Equal(t, 1, table.Unregister(m), m)
	}
}

package presence

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

const self, other peer.Name = 1, 2

var connected = member(Paths{Link: Up, Mesh: Up})

// A world is a running Tracker with evidence that a test can change.
type world struct {
	*Tracker

	lock     sync.Mutex
	evidence map[peer.Name]Evidence
	reads    int
}

func simulate(t *testing.T, test func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{evidence: map[peer.Name]Evidence{self: member(Paths{})}}
		w.Tracker = NewTracker(Config{Self: self, Members: w.members, Evidence: w.read})
		go w.Run(t.Context())
		test(t, w)
	})
}

func (w *world) members() (names []peer.Name) {
	w.lock.Lock()
	defer w.lock.Unlock()
	for name, e := range w.evidence {
		if e.Member {
			names = append(names, name)
		}
	}
	return names
}

func (w *world) read(name peer.Name) Evidence {
	w.lock.Lock()
	defer w.lock.Unlock()
	w.reads++
	return w.evidence[name]
}

// takeReads returns how often the evidence was read since the last call.
func (w *world) takeReads() int {
	w.lock.Lock()
	defer w.lock.Unlock()
	reads := w.reads
	w.reads = 0
	return reads
}

func (w *world) setSilently(name peer.Name, e Evidence) {
	w.lock.Lock()
	defer w.lock.Unlock()
	w.evidence[name] = e
}

// set changes the evidence, lets a second pass, and returns the time of the change.
func (w *world) set(name peer.Name, e Evidence) time.Time {
	synctest.Wait()
	at := time.Now()
	w.setSilently(name, e)
	w.Notify()
	time.Sleep(time.Second)
	return at
}

func TestChangeIsDatedWithoutReader(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.set(other, Evidence{Paths: connected.Paths, Member: true, Leaf: true})
		left := w.set(other, Evidence{})
		time.Sleep(time.Hour)

		want := Presence{State: Suspect, Since: left, Leaf: true}
		require.Equal(t, want, w.Of(other))
		require.Equal(t, map[peer.Name]Presence{other: want}, w.All())
	})
}

func TestReaderDoesNotWaitForReview(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.set(other, connected)
		w.setSilently(other, member(Paths{Link: Down, Mesh: Down}))
		require.Equal(t, Presence{State: Suspect, Since: time.Now()}, w.Of(other))
	})
}

func TestPeersWithoutHistory(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		require.Equal(t, Present, w.Of(self).State)
		require.Equal(t, Presence{State: Suspect}, w.Of(other))
		require.Empty(t, w.All(), "a question must not create a record")

		time.Sleep(time.Second)
		joined := w.set(other, member(Paths{}))
		require.Equal(t, Presence{State: Suspect, Since: joined}, w.Of(other))
	})
}

func TestTrackerWithoutEvidence(t *testing.T) {
	tracker := NewTracker(Config{})
	require.Equal(t, Suspect, tracker.Of(other).State)
	require.Empty(t, tracker.All())
}

func TestChanged(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.set(other, connected)
		changed := w.Changed()

		w.set(other, member(Paths{Link: Down, Mesh: Up}))
		require.False(t, chans.IsClosed(changed), "only the path has changed")

		w.set(other, nonMember(Paths{Echo: Up}))
		require.True(t, chans.IsClosed(changed))
		require.False(t, chans.IsClosed(w.Changed()))
	})
}

func TestSetOwners(t *testing.T) {
	const neverOwned, neverSeen peer.Name = 3, 4

	simulate(t, func(t *testing.T, w *world) {
		w.SetOwners("pool", []peer.Name{self, other, neverSeen})
		w.set(other, nonMember(Paths{Session: Up}))
		w.set(neverOwned, nonMember(Paths{Session: Up}))

		removed := time.Now()
		w.SetOwners("pool", []peer.Name{self})
		time.Sleep(time.Minute)
		require.Equal(t, Presence{State: Gone, Since: removed}, w.Of(other))
		require.Equal(t, Presence{State: Gone, Since: removed}, w.Of(neverSeen))
		require.Equal(t, Detached, w.Of(neverOwned).State)

		w.SetOwners("pool", []peer.Name{self, other})
		require.Equal(t, Detached, w.Of(other).State)
	})
}

func TestOwnerInAnotherPoolIsNotGone(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.SetOwners("large", []peer.Name{self, other})
		w.SetOwners("small", []peer.Name{self, other})

		w.SetOwners("small", []peer.Name{self})
		require.Equal(t, Suspect, w.Of(other).State)

		w.SetOwners("large", []peer.Name{self})
		require.Equal(t, Gone, w.Of(other).State)
	})
}

func TestMemoryIsBounded(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.set(other, connected)

		const first, last peer.Name = 10, 10 + maxAbsent + 50
		for name := first; name <= last; name++ {
			w.set(name, connected)
			w.set(name, Evidence{})
		}

		require.Len(t, w.All(), maxAbsent+1)
		require.Equal(t, Present, w.Of(other).State, "the oldest record belongs to a member")
		require.Zero(t, w.Of(last-maxAbsent).Since)
		require.NotZero(t, w.Of(last-maxAbsent+1).Since)
	})
}

func TestWorkDoesNotGrowWithCluster(t *testing.T) {
	for _, size := range []peer.Name{100, 2000} {
		simulate(t, func(t *testing.T, w *world) {
			for name := range size {
				w.setSilently(other+name, connected)
			}
			w.set(other, connected)
			w.takeReads()

			time.Sleep(time.Hour)
			require.Zero(t, w.takeReads(), "nothing has changed")

			for range 10_000 {
				w.Notify()
				time.Sleep(time.Millisecond)
			}
			require.Less(t, w.takeReads()/10, 11_000, "reads per second among %d peers", size)

			for range 6000 {
				w.Notify()
				time.Sleep(10 * time.Millisecond)
			}
			require.Less(t, w.takeReads()/60, 300, "reads per second once the burst is used up, among %d peers", size)
		})
	}
}

// A nil *Tracker in a field of type Source is not nil, so the parts call it.
func TestNilTracker(t *testing.T) {
	var source Source = (*Tracker)(nil)
	require.Equal(t, Present, source.Of(1).State)
	require.Nil(t, source.Changed())
}

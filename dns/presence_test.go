package dns

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// fakePresence is a [presence.Provider] in which all peers are Present at first.
type fakePresence struct {
	tracker *presence.Tracker

	mu     sync.Mutex
	states map[peer.Name]presence.State
	asked  int
}

// evidenceFor has evidence that leads to each state.
var evidenceFor = map[presence.State]presence.Paths{
	presence.Present:    {Link: presence.Up},
	presence.Detached:   {Session: presence.Up},
	presence.Forwarding: {Echo: presence.Up},
	presence.Suspect:    {},
	presence.Gone:       {Evicted: true},
}

func newFakePresence() *fakePresence {
	f := &fakePresence{states: map[peer.Name]presence.State{}}
	f.tracker = presence.NewTracker(presence.Config{Evidence: f.evidence})
	return f
}

func (f *fakePresence) Presence() *presence.Tracker { return f.tracker }

// on returns a bus that supplies the presence.
func (f *fakePresence) on(bus gossip.Bus) gossip.Bus {
	return struct {
		gossip.Bus
		presence.Provider
	}{bus, f}
}

func (f *fakePresence) set(name peer.Name, state presence.State) {
	f.mu.Lock()
	f.states[name] = state
	f.mu.Unlock()

	f.tracker.Of(name) // announces the change
}

func (f *fakePresence) evidence(name peer.Name) presence.Evidence {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asked++
	return presence.Evidence{Paths: evidenceFor[f.states[name]]}
}

func TestNamesOfDetachedHostBecomeStale(t *testing.T) {
	for state, stale := range map[presence.State]bool{presence.Detached: true, presence.Forwarding: false} {
		withHosts(t, func(t *testing.T, a, b, _ *host) {
			b.presence.set(a.name, state)
			a.stop()
			time.Sleep(defaultMaxAge - time.Second)
			require.False(t, b.IsStale(a.name), state)

			time.Sleep(2 * time.Second)
			require.Equal(t, stale, b.IsStale(a.name), state)
			require.True(t, b.knows("a"), state)

			a.start("a")
			time.Sleep(time.Second)
			require.False(t, b.IsStale(a.name), state)
		})
	}
}

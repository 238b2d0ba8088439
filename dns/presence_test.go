package dns

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// fakePresence is a [presence.Source] in which all peers are Present at first.
type fakePresence struct {
	mu      sync.Mutex
	states  map[peer.Name]presence.State
	changed chan struct{}
	asked   int
}

func newFakePresence() *fakePresence {
	return &fakePresence{states: map[peer.Name]presence.State{}, changed: make(chan struct{})}
}

func (f *fakePresence) set(name peer.Name, state presence.State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.states[name] = state
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *fakePresence) Of(name peer.Name) presence.Presence {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asked++
	return presence.Presence{State: f.states[name]}
}

func (f *fakePresence) Changed() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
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

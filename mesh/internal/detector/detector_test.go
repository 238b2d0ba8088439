package detector

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/peer"
)

const timeout = 5 * time.Second

// A slowNeighbour sends no heartbeats, and answers pings after a delay.
type slowNeighbour struct {
	mu    sync.Mutex
	delay time.Duration
	heard time.Time
}

func (n *slowNeighbour) Heard() time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.heard
}

func (n *slowNeighbour) SendHeartbeat() {
	n.mu.Lock()
	defer n.mu.Unlock()
	time.AfterFunc(n.delay, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.heard = time.Now()
	})
}

func (n *slowNeighbour) Sample() transport.Sample { return transport.Sample{At: n.Heard()} }

func (n *slowNeighbour) setDelay(delay time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.delay = delay
}

// A rig runs the detector of a peer in a large mesh, in which it has one neighbour.
type rig struct {
	*Detector
	loop      *loop.Loop
	neighbour slowNeighbour
	alarms    int // the announcements of the detector; belongs to the loop
}

func newRig(t *testing.T) *rig {
	topo := topology.New(&topology.Entry{Name: 1, UID: 1}, rand.IntN)
	for name := peer.Name(2); name <= topology.LargeMesh; name++ {
		topo.Put(&topology.Entry{Name: name, UID: 1, Details: topology.Profile{Timeout: timeout}.Encode()})
	}
	r := &rig{loop: loop.New(), neighbour: slowNeighbour{delay: time.Millisecond, heard: time.Now()}}
	r.Detector = New(Config{
		Timeout: timeout, SendAlive: func(peer.Name, bool) {}, Stalled: func(peer.Name, bool) {},
		Announce: func() { r.alarms++ }, Changed: func() {}, Repeat: func([]peer.Name) {},
	}, topo)
	r.Add(2, &r.neighbour, timeout, false)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { r.loop.Run(ctx, &r.Task) })
	t.Cleanup(running.Wait)
	t.Cleanup(cancel)
	time.Sleep(time.Minute)
	return r
}

func (r *rig) alarmed() (alarmed bool) {
	<-r.loop.Do(func() { alarmed = r.alarms > 0 })
	return alarmed
}

// A peer that watches nobody gives its neighbour as much time as a watcher would.
func TestPeerThatWatchesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.neighbour.setDelay(timeout / 5)
		time.Sleep(time.Minute)
		require.False(t, r.alarmed())

		r.neighbour.setDelay(time.Hour)
		time.Sleep(timeout)
		require.True(t, r.alarmed())
	})
}

// After a burst of updates, neighbours are late for longer than the updates keep arriving. A false alarm
// would add to the load of all peers, and cause further false alarms.
func TestPatienceOutlastsBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		<-r.loop.Do(func() {
			for range 1000 {
				r.Observe(r.topo.Entry(3), 2, time.Now())
			}
		})
		time.Sleep(8 * time.Second)
		r.neighbour.setDelay(time.Hour)
		time.Sleep(timeout + 2*time.Second)
		require.False(t, r.alarmed())

		time.Sleep(2 * timeout)
		require.True(t, r.alarmed(), "the patience must end")
	})
}

func (*slowNeighbour) Congestion() time.Duration { return 0 }

// One pause of the process during a burst is no saturation, but repeated delays are.
func TestSaturationNeedsRepeatedDelays(t *testing.T) {
	var l lag
	now := time.Now()
	const late = 100 * time.Millisecond

	l.observe(now, late)
	l.observe(now, late)
	require.Equal(t, late, l.current(now), "outside a burst")

	for range 2 * freeUpdates {
		l.update(now)
	}
	l.observe(now, late)
	require.Equal(t, late, l.current(now))

	l.observe(now, late)
	require.Equal(t, maxSaturation, l.current(now))
	require.Equal(t, maxSaturation, l.expected(now))
}

package vswitch

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/backlog"
)

const (
	// RestartTimeout is how long frames wait for a peer that is restarting; see [Forwarder.Expect].
	RestartTimeout = 5 * time.Second

	// maxFloodWait limits how long a restarted switch holds flooded frames. It is short because the
	// frames wait for all peers, and one of those peers may have been shut down.
	maxFloodWait = time.Second
	// floodSettle gives the other peers time to learn of the last link. While they disagree about the
	// broadcast tree, they would duplicate frames. The mesh batches its updates for up to 100 ms.
	floodSettle = 150 * time.Millisecond

	// floodQueue is the backlog's key for flooded frames. It is not a valid peer name.
	floodQueue peer.Name = 0
)

// Expect prepares for a restart of the given peers, or for their return after a restart of this peer. For
// [RestartTimeout], their FDB entries are kept, and this host's unicast frames to them wait in the [Switch]
// while no path works. The same applies to the peers that are reached through them. Up to 1 MiB of frames
// wait for each peer, and 16 MiB in total. Further frames count as [DropRestarting].
//
// If Expect is called before [Switch.Run], flooded frames wait too, until all the peers are back or for
// one second at most. A mesh.Router calls Expect for its switch.
func (f *Forwarder) Expect(peers ...peer.Name) {
	names := slices.Clone(peers)
	for _, name := range peers {
		names = append(names, f.tables.Load().Behind(name)...)
	}
	f.tables.Expect(names, time.Now().Add(RestartTimeout))
	time.AfterFunc(RestartTimeout, func() {
		for _, name := range f.tables.EndExpectations(time.Now()) {
			f.forgetIfGone(name)
		}
	})
}

// restartState is the part of a Switch that bridges restarts.
type restartState struct {
	waiting     backlog.Backlog
	wake        chan struct{} // some waiting frames may be ready
	holdsFloods atomic.Bool

	draining atomic.Bool
	forwards sync.RWMutex // held for reading by each goroutine that forwards local frames
}

// hold keeps a copy of a local frame if the frame has to wait for a restart, and reports whether it does.
func (s *Switch) hold(d Decision, f *overlay.Frame) bool {
	to := floodQueue
	switch {
	case d.Drop == DropRestarting:
		to = d.Dst
	case !s.restart.holdsFloods.Load():
		return false
	case d.Drop != DropNobody && (len(d.Flood) == 0 || d.Source != s.self):
		return false
	}
	s.enqueue(to, f)
	return true
}

// enqueue adds a copy of a frame to a queue of the backlog.
func (s *Switch) enqueue(to peer.Name, f *overlay.Frame) {
	held := overlay.Frame{Data: slices.Clone(f.Data), Segments: f.Segments}
	if !s.restart.waiting.Add(to, held) {
		s.drops[DropRestarting].Add(1)
	}
	if s.isReady(to) { // the queue was released after the decision
		chans.Wake(s.restart.wake)
	}
}

// isReady reports whether the frames in a queue of the backlog need not wait any longer.
func (s *Switch) isReady(queue peer.Name) bool {
	if queue == floodQueue {
		return !s.restart.holdsFloods.Load()
	}
	return !s.forwarder.tables.Load().Table(queue).Waiting
}

// releaseWaiting sends the waiting frames as their peers return, until ctx is done.
func (s *Switch) releaseWaiting(ctx context.Context) {
	defer s.forwarder.watchRoutes(func() { chans.Wake(s.restart.wake) })()
	var timeout, settled <-chan time.Time
	if s.restart.holdsFloods.Load() {
		timeout = time.After(maxFloodWait)
	}
	for {
		if s.restart.holdsFloods.Load() && settled == nil && !s.forwarder.tables.Load().AnyWaiting() {
			settled = time.After(floodSettle)
		}
		s.release()
		select {
		case <-ctx.Done():
			return
		case <-s.restart.wake:
		case <-timeout:
			s.restart.holdsFloods.Store(false)
		case <-settled:
			s.restart.holdsFloods.Store(false)
		}
	}
}

// release decides again where the frames go that need not wait any longer.
func (s *Switch) release() {
	s.restart.forwards.RLock()
	defer s.restart.forwards.RUnlock()
	b := batch{captured: true}
	unicast := s.restart.waiting.Take(func(queue peer.Name) bool { return queue != floodQueue && s.isReady(queue) })
	for _, f := range unicast {
		d := s.forwarder.Outbound(overlay.MAC(f.Data))
		if d.Dst == 0 { // the peer has not returned, and no other peer wants these old frames
			s.drops[DropRestarting].Add(1)
			continue
		}
		s.apply(&b, d, &f)
	}
	for _, f := range s.restart.waiting.Take(func(queue peer.Name) bool { return queue == floodQueue && s.isReady(queue) }) {
		s.apply(&b, s.forwarder.Outbound(overlay.MAC(f.Data)), &f)
	}
	s.flush(&b)
}

// Drain prepares the switch for a stop that loses no frames. The other peers must have stopped sending to
// this peer. Drain delivers their frames that are in flight, closes the port, and waits until the neighbours
// have received the frames that the switch has read. It stops waiting for the neighbours when ctx is done.
// [Switch.Run] continues until its own context is done.
//
// Most programs should call mesh.Router.PrepareRestart, which calls Drain.
func (s *Switch) Drain(ctx context.Context) {
	// The answer to a probe arrives behind the frames in flight, but may be handled in the same batch.
	// Only the second answer shows that those frames have been written to the port.
	s.awaitProbes(ctx)
	s.awaitProbes(ctx)
	if s.port != nil {
		s.restart.draining.Store(true)
		_ = s.port.Close()
		s.release()
		s.requeue()
	}
	s.awaitProbes(ctx)
}

// awaitProbes probes the link to each neighbour, and waits for the answers.
func (s *Switch) awaitProbes(ctx context.Context) {
	var answers []<-chan struct{}
	for _, c := range s.forwarder.tables.Load().Connections() {
		answers = append(answers, c.Verify())
	}
	for _, answered := range answers {
		select {
		case <-answered:
		case <-ctx.Done():
		}
	}
}

// requeue waits for the readers of the closed port, and hands the frames that still wait for other
// restarting peers back to the port. The next run of this peer then reads them again.
func (s *Switch) requeue() {
	s.restart.forwards.Lock()
	defer s.restart.forwards.Unlock()
	frames := s.restart.waiting.Take(func(peer.Name) bool { return true })
	if len(frames) == 0 {
		return
	}
	var data [][]byte
	cut(frames, func(segments []overlay.Frame) {
		for _, f := range segments {
			data = append(data, slices.Clone(f.Data))
		}
	})
	if s.requeuer == nil || s.requeuer.Requeue(data) != nil {
		s.drops[DropRestarting].Add(uint64(len(data)))
	}
}

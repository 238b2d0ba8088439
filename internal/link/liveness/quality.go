package liveness

import (
	"math/bits"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// recentProbes is the size of the window for the loss rate. With fewer probes, a path that loses 4 % of
	// them would look clean several times in ten minutes.
	recentProbes = 256

	// minQueue is the least delay above the base round trip that counts as a queue and not as jitter.
	minQueue = 50 * time.Millisecond
	// After a standing queue of minStandingQueue, the bursts of an idle path stay slow for shortQueueMemory.
	// A second queue within longQueueMemory shows that the line is slow, and keeps them slow for that long.
	minStandingQueue = 250 * time.Millisecond
	shortQueueMemory = 30 * time.Second
	longQueueMemory  = 10 * time.Minute
	// If the path has gone down during a standing queue, or up to falseAlarmWindow before its first late answer,
	// the queue has probably caused that failure. Fast bursts have then already proved too much for the line,
	// so even the first queue is remembered for longQueueMemory.
	falseAlarmWindow = 10 * time.Second
)

// A Gauge holds an overlay.Quality for other goroutines. It is safe for concurrent use, and the zero value is empty.
type Gauge struct {
	mu      sync.Mutex
	quality overlay.Quality
}

// Set replaces the value.
func (g *Gauge) Set(q overlay.Quality) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.quality = q
}

// Get returns the value.
func (g *Gauge) Get() overlay.Quality {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.quality
}

// Quality returns the measurements so far.
func (m *Monitor) Quality() overlay.Quality {
	f := &m.delay
	return overlay.Quality{
		Base: f.base, Smoothed: m.srtt, Queue: m.QueueDelay(), Recent: m.window.count(), Total: m.window.total,
		Congested: f.loaded && f.hasQueue(max(m.srtt, f.current())), Answered: m.lastReply,
		Carried: f.carried, Suspect: m.suspect(),
	}
}

// suspect compares times as well as counts. On a long path, a burst sends several probes before the answer to
// its second probe can arrive.
func (m *Monitor) suspect() bool {
	return m.up && m.unanswered > 2 && m.lastProbe.Sub(m.loss.began) >= 2*m.timeout()
}

// Carried records how many bytes of frames the path has carried so far, in both directions.
func (m *Monitor) Carried(bytes uint64) { m.delay.carried = bytes }

// Survey probes the path 20 times a second until the given time, or once per round trip if that is slower.
// It yields the loss rate within seconds.
func (m *Monitor) Survey(now, until time.Time) {
	m.surveyUntil = until
	if m.up && m.unanswered == 0 {
		m.advance(now, m.Retry)
	}
}

// QueueDelay returns how long probes wait in queues. It is zero if the delay could be mere jitter.
//
// The base is not the reference. It would soon rise to include a queue that the probes themselves keep
// filled, and the probes would then stop backing off.
func (m *Monitor) QueueDelay() time.Duration {
	if delay := m.delay.current() - m.delay.unqueued(); delay > minQueue {
		return min(delay, maxRTT)
	}
	return 0
}

// A queueMemory remembers that a path has recently had a standing queue.
//
// On a slow line, a little gossip delays the heartbeats of all links at once. If each link responded with a
// fast burst, these bursts would fill the line. A stall is not a standing queue, because its answers all
// arrive together.
type queueMemory struct {
	lateSince time.Time // when the first of the current late answers arrived; zero if the last answer was punctual
	last      time.Time // when the last standing queue was seen
	failed    time.Time // when the path last went down
	memory    time.Duration
}

func (q *queueMemory) isRecent(now time.Time) bool { return now.Sub(q.last) < q.memory }

// showsSlowLine reports whether recent queues were more than a single transfer would explain.
func (q *queueMemory) showsSlowLine(now time.Time) bool {
	return q.memory == longQueueMemory && q.isRecent(now)
}

func (q *queueMemory) add(now time.Time, rtt, queue time.Duration) {
	switch {
	case queue < minStandingQueue:
		q.lateSince = time.Time{}
	case q.lateSince.IsZero():
		q.lateSince = now
	case !now.Add(-rtt).Before(q.lateSince):
		q.remember(now)
	}
}

func (q *queueMemory) remember(now time.Time) {
	isNew := q.last.Before(q.lateSince)
	switch {
	case q.lateSince.Sub(q.failed) < falseAlarmWindow:
		q.memory = longQueueMemory
	case isNew && now.Sub(q.last) < longQueueMemory:
		q.memory = longQueueMemory
	case isNew:
		q.memory = shortQueueMemory
	}
	q.last = now
}

// A lossWindow remembers which of the recent probes were lost.
type lossWindow struct {
	lost  [recentProbes / 64]uint64 // a ring with one bit for each probe
	size  uint32                    // the number of valid bits
	total overlay.ProbeCount
}

// add records an answer, and the number of probes that were lost before it.
func (w *lossWindow) add(lost int) {
	for range min(lost, maxLostInRow) {
		w.record(1)
	}
	w.record(0)
}

func (w *lossWindow) record(lost uint32) {
	at := w.total.Probes % recentProbes
	word, shift := &w.lost[at/64], at%64
	*word = *word&^(1<<shift) | uint64(lost)<<shift

	w.size = min(w.size+1, recentProbes)
	w.total.Probes++
	w.total.Lost += lost
}

func (w *lossWindow) count() overlay.ProbeCount {
	c := overlay.ProbeCount{Probes: w.size}
	for _, word := range w.lost {
		c.Lost += uint32(bits.OnesCount64(word))
	}
	return c
}

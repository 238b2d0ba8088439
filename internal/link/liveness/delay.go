package liveness

import "time"

const (
	// The base round trip is the minimum of a period that lasts basePeriod and has baseSamples samples.
	basePeriod  = 15 * time.Second
	baseSamples = 4

	// The lowest round trip is the minimum of an epoch. A queue that backing off has not drained once in that
	// time is part of the path.
	epochTime = 10 * time.Minute
	// longestPath is the round trip via a geostationary satellite. A link that has never been faster than
	// that was opened while there was a queue already.
	longestPath = 750 * time.Millisecond

	// loadedRate is the traffic, in bytes per second, from which a path's own frames may be the cause of a
	// queue. It is half of the slowest common uplink, which has 64 kbit/s.
	loadedRate = 4000
	// loadSpan is the shortest time over which that rate is measured. A kernel datapath updates its
	// counters only so often.
	loadSpan = 5 * time.Second
	// Frames do not explain a queue unless they exceed the rate that the path has recently carried without a
	// queue, by the factor clearMargin. That rate fades by the factor clearFading in each period without a queue.
	clearMargin = 1.1
	clearFading = 0.9
)

// A delayFloor separates the length of a path from the time that packets spend in its queues.
type delayFloor struct {
	base   time.Duration
	lowest time.Duration // of this epoch and the previous epoch
	latest [2]time.Duration

	carried   uint64  // see Monitor.Carried
	clearRate float64 // in bytes per second; see clearMargin
	loaded    bool    // the path's own frames may be filling a queue

	period period
	epoch  window
}

// A window collects the minimum of some samples.
type window struct {
	began   time.Time
	lowest  time.Duration
	samples int
}

func (w *window) add(rtt time.Duration) {
	if w.samples == 0 || rtt < w.lowest {
		w.lowest = rtt
	}
	w.samples++
}

func (w *window) spans(now time.Time, d time.Duration) bool {
	return now.Sub(w.began) >= d && w.samples >= baseSamples
}

// A period collects the samples from which the next base is taken.
type period struct {
	window
	carried   uint64 // when it began
	queued    bool   // it has seen a queue
	wasLoaded bool   // the previous period was loaded
}

// current returns the lower of the last two samples. A single late answer thus changes nothing, and the end of
// a stall is seen at once.
func (f *delayFloor) current() time.Duration { return min(f.latest[0], f.latest[1]) }

// unqueued returns the round trip without the queues that have lasted for minutes.
func (f *delayFloor) unqueued() time.Duration { return min(f.lowest, longestPath) }

func (f *delayFloor) hasQueue(rtt time.Duration) bool { return rtt > f.base+f.base/4+minQueue }

// add handles a sample. A lower sample counts at once.
func (f *delayFloor) add(now time.Time, rtt time.Duration) {
	if f.lowest == 0 {
		f.base, f.lowest = rtt, rtt
		f.period = period{window: window{began: now}, carried: f.carried}
		f.epoch = window{began: now}
	}
	f.base, f.lowest = min(f.base, rtt), min(f.lowest, rtt)
	f.latest = [2]time.Duration{rtt, f.latest[0]}

	f.addToPeriod(now, rtt)

	f.epoch.add(rtt)
	if f.epoch.spans(now, epochTime) {
		f.lowest = f.epoch.lowest
		f.epoch = window{began: now}
	}
}

// addToPeriod lets the base rise, but only after a whole period without load, because a transfer can keep a
// queue filled for hours.
func (f *delayFloor) addToPeriod(now time.Time, rtt time.Duration) {
	p := &f.period
	p.add(rtt)
	p.queued = p.queued || f.hasQueue(f.current())

	rate := float64(f.carried-p.carried) / max(now.Sub(p.began), loadSpan).Seconds()
	loaded := rate > max(loadedRate, f.clearRate*clearMargin)
	f.loaded = loaded || p.wasLoaded
	if !p.spans(now, basePeriod) {
		return
	}

	if !p.queued {
		f.clearRate = max(rate, f.clearRate*clearFading)
	}
	if !f.loaded {
		f.base = p.lowest
	}
	*p = period{window: window{began: now}, carried: f.carried, wasLoaded: loaded}
}

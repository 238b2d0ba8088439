package v2

import (
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/link/pathmtu"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	pathFloor     = 548 // UDP payload that every path is assumed to carry: 576 bytes less the headers
	pathStep      = 8
	probeRetry    = 150 * time.Millisecond // retransmission timeout of a probe while the round-trip time is unknown
	probeTrips    = 4                      // retransmission timeout of a probe, in round trips
	minProbeRetry = 40 * time.Millisecond
	maxProbeRetry = time.Second
	verifyRounds  = 2                // rounds that the current size must fail, because congestion may drop a round
	firstPause    = 15 * time.Second // before the kernel's size is probed again after a failure; doubles each time
	maxPause      = 10 * time.Minute
)

// path discovers the maximum length of a link's datagrams (section 6). Lengths are UDP payloads in
// bytes. The kernel's path MTU is used immediately if it is the first value or a reduction, but a
// length counts as verified only when the peer has acknowledged a probe of that length.
type path struct {
	size     int // the current maximum; 0 while unknown
	from     overlay.MTUSource
	search   pathmtu.Search
	rounds   int           // rounds of probes that must fail before size is reduced
	failed   bool          // some size has failed in the current search
	believed int           // the limit that the kernel last reported
	again    time.Time     // when to probe that limit again
	pause    backoff.Delay // backoff for again after failed searches
}

// newPath returns a path of unknown size. With fast failover, its probes do not back off, so that a
// black hole is detected within three seconds. An extra round makes up for the shorter time.
func newPath(fast bool) path {
	p := path{pause: backoff.Delay{Min: firstPause, Max: maxPause}, rounds: verifyRounds}
	p.search.Rules = pathmtu.Rules{Probes: 4, Step: pathStep, Floor: pathFloor, Steady: fast}
	if fast {
		p.rounds++
	}
	return p
}

// assume uses a size until the next search ends.
func (p *path) assume(size int, from overlay.MTUSource) {
	p.size, p.from = size, from
	if from == overlay.MTUProbed {
		p.search.Low = size
	}
}

// systemLimit handles the maximum datagram length that the kernel reports. The limit is probed if
// it has changed, if it is below the current size, or if p.again has passed.
func (p *path) systemLimit(now time.Time, limit int) {
	limit = max(limit, pathFloor)
	if limit == p.believed && now.Before(p.again) && p.size <= limit {
		return
	}
	if limit != p.believed {
		p.pause.Reset()
	}
	p.again, p.believed = now.Add(maxPause), limit
	low := p.search.Low
	if limit == low && p.size == low || p.search.Running() && limit == p.search.High-1 {
		return
	}
	if limit < p.size || p.size == 0 || limit < low {
		low, p.size, p.from = pathFloor, limit, overlay.MTUFromSystem
	}
	p.search.Start(low, limit, 1)
}

// verify probes the current size, and searches for a smaller size if the probes fail.
func (p *path) verify() {
	if !p.search.Running() && p.size != 0 {
		p.search.Start(pathFloor, p.size, p.rounds)
	}
}

// probeWait returns how long to wait for the answer to a probe. rtt is 0 if it is not known.
func probeWait(rtt time.Duration) time.Duration {
	if rtt == 0 {
		return probeRetry
	}

	// Repeating a probe that is still in a queue would only make that queue longer.
	longest := max(maxProbeRetry, rtt+rtt/2)
	return min(max(probeTrips*rtt, minProbeRetry), longest)
}

// tick returns the length of the probe that is due, or 0. answered is true if the short ping that
// followed the last probe was answered, in which case the loss of the probe is attributed to its
// length.
func (p *path) tick(now time.Time, answered bool, rtt time.Duration) int {
	if !p.search.Running() {
		return 0
	}
	high := p.search.High
	size := p.search.Tick(now, probeWait(rtt), answered)
	p.failed = p.failed || p.search.High < high
	if !p.search.Running() {
		p.endSearch(now)
	}
	return size
}

// acknowledged handles the remote's acknowledgement of a probe.
func (p *path) acknowledged(now time.Time, size int) {
	if !p.search.Acknowledged(size) {
		return
	}
	if size >= p.size {
		p.size, p.from = size, overlay.MTUProbed
	}
	if !p.search.Running() {
		p.endSearch(now)
	}
}

// endSearch applies the result of a search. The size is not reduced while the search is running,
// because a container that learns a small path MTU caches it for minutes.
func (p *path) endSearch(now time.Time) {
	found := p.search.Low
	switch {
	case found > pathFloor:
		p.from = overlay.MTUProbed
	case p.size != found || p.from != overlay.MTUProbed:
		p.from = overlay.MTUAssumed
	}
	if found < p.size {
		p.pause.Reset()
	}
	p.size = found
	if p.failed {
		p.failed, p.again = false, now.Add(p.pause.Next())
	}
}

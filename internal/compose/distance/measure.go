package distance

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/near"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/link/paths"
)

// A path that has a connection or carries traffic is measured anyway, and reading its round trip is
// free. Any other path needs a probe, which opens a session and costs about 20 kB.
const (
	tickInterval  = time.Second
	visitsPerTick = 32 // keeps the work independent of the number of hosts

	maxProbing   = 8
	probeTimeout = 10 * time.Second
	firstRetry   = 15 * time.Second // doubles up to refreshAfter
	refreshAfter = 6 * time.Hour

	sessionLife   = 2 * time.Minute // how long the session of a probe stays open at least
	checkInterval = time.Hour       // outlasts the report of a relay, so that one report causes one probe

	renewInterval = 10 * time.Minute  // see Meter.OnChange
	unusedAfter   = 3 * renewInterval // a host that nobody asks about gets no more probes
	forgetAfter   = 24 * time.Hour
)

// probeBudget limits the probes to 2 MB a day on a leaf, and to 30 MB on other hosts.
func probeBudget(leaf bool) ratelimit.Limiter {
	if leaf {
		return ratelimit.Limiter{Interval: 15 * time.Minute, Burst: 32}
	}
	return ratelimit.Limiter{Interval: time.Minute, Burst: 256}
}

// Run measures the hosts until ctx is done.
func (m *Meter) Run(ctx context.Context) error {
	// Many hosts never have a choice between addresses.
	select {
	case <-m.added:
	case <-ctx.Done():
		return nil
	}

	for notified := time.Now(); ctx.Err() == nil; {
		m.mu.Lock()
		changed := m.tick(time.Now())
		onChange := m.onChange
		m.mu.Unlock()

		if onChange != nil && (changed || time.Since(notified) >= renewInterval) {
			notified = time.Now()
			onChange()
		}
		_ = backoff.Sleep(ctx, tickInterval) // the loop's condition notices the end of ctx
	}
	return nil
}

// tick visits the next hosts, and reports whether the distance of a backend may have changed. The
// caller must hold m.mu.
func (m *Meter) tick(now time.Time) (changed bool) {
	changed = m.moved
	m.moved = false

	m.probing = slices.DeleteFunc(m.probing, func(h *host) bool {
		changed = m.read(h, now) || changed
		return h.retry == 0 || now.Sub(h.probed) >= probeTimeout
	})

	for range min(len(m.queue), visitsPerTick) {
		h := m.queue[0]
		m.queue = m.queue[1:]
		if now.Sub(h.asked) >= forgetAfter {
			delete(m.hosts, h.name)
			continue
		}
		m.queue = append(m.queue, h)

		changed = m.read(h, now) || changed
		m.probe(h, now)
	}
	return changed
}

// read updates a host's distance from its path, and reports whether the distance has changed. The
// caller must hold m.mu.
func (m *Meter) read(h *host, now time.Time) (changed bool) {
	path := m.paths.Path(h.name)
	best := path.Best
	if !best.Works || best.RTT <= 0 {
		return false
	}

	// After an idle session has closed, the path leads through a relay, whose last report may still be
	// known. The next frame would open the direct path again, and only a probe shows whether it can.
	// A relayed session is visible here only if it encrypts the frames.
	direct := path.Reason != string(paths.NoDirectPath)
	inSession := !path.RelayCanRead || now.Sub(h.probed) < sessionLife
	if h.direct && !direct && !inSession {
		if now.Sub(h.checked) >= checkInterval {
			h.checked = now
			h.due = now
		}
		return false
	}
	h.direct = direct

	before := h.estimate.Distance()
	h.estimate.Observe(now, best.RTT)
	after := h.estimate.Distance()

	// If a host is much farther away than it was, this host may have travelled, and then the hosts
	// that were far may be near.
	if before > 0 && after > near.Limit(before) {
		for _, other := range m.queue {
			other.due = now
		}
		h.rose = now
	}
	if before > near.Limit(after) {
		h.rose = time.Time{}
	}

	h.due = h.nextRefresh(now)
	h.retry = 0
	return after != before
}

// probe opens a path to a host if its distance is needed, and is unknown or old. The caller must
// hold m.mu.
func (m *Meter) probe(h *host, now time.Time) {
	if now.Before(h.due) || now.Sub(h.asked) >= unusedAfter || len(m.probing) >= maxProbing {
		return
	}

	// Refreshes and retries leave half of the budget to the first probes of new hosts.
	spare := m.budget
	if h.estimate.Distance() > 0 || !h.probed.IsZero() {
		spare.Burst /= 2
	}
	if !spare.Allow(now) {
		return
	}
	m.budget.Allow(now)

	h.probed = now
	h.retry = min(max(2*h.retry, firstRetry), refreshAfter)
	h.due = now.Add(h.retry)
	m.probing = append(m.probing, h)
	m.paths.KeepBusy(h.name)
}

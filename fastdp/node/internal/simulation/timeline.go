package simulation

import (
	"slices"
	"sync"
	"time"
)

// A kind classifies disturbances. Kinds are bits, so that a set of kinds has the same type.
type kind uint

const (
	stopped      kind = 1 << iota // a daemon has stopped in order
	killed                        // a daemon has crashed
	stalled                       // a daemon is frozen
	poweredOff                    // a host is off
	partitioned                   // some hosts cannot reach the rest in any way
	linkDown                      // packets between some hosts are lost, but there is a detour
	lateSegments                  // TCP segments are late
	slowChannels                  // gossip and calls are late
	lateRoutes                    // routes and short IDs are late
	moved                         // a guest has started on another host
	routeChanged                  // a host has become a gateway, or has ceased to be a gateway

	daemonDown = stopped | killed
	pathDown   = poweredOff | partitioned | linkDown
	anyFault   = daemonDown | stalled | pathDown
)

// A disturbance is the time during which a fault or a hindrance is in effect.
type disturbance struct {
	kind kind
	host *host // the victim; for a fault of the network, one of the victims
	// between reports whether the direct path between two hosts is affected. Nil selects all paths of host.
	between func(a, b *host) bool

	began, ended time.Time
}

func (d *disturbance) is(k kind) bool { return d.kind&k != 0 }

func (d *disturbance) length() time.Duration { return d.ended.Sub(d.began) }

// touches reports whether the disturbance affects the direct path between two hosts, or a daemon at its ends.
func (d *disturbance) touches(a, b *host) bool {
	if d.between != nil {
		return d.between(a, b) || d.between(b, a)
	}
	return d.host == a || d.host == b
}

// eventfulTime is how long after a change the workloads send at their full rate.
const eventfulTime = 500 * time.Millisecond

// A timeline holds the disturbances of the current round. The checks read it when all of them have ended.
// It is safe for concurrent use.
type timeline struct {
	mu           sync.Mutex
	disturbances []*disturbance // in the order of their beginnings
	changed      time.Time      // when a disturbance last began or ended
}

// disturb records the beginning of a disturbance, and returns a function that records its end.
func (s *simulation) disturb(d disturbance, beginning, ending string) (end func()) {
	s.watchGateways() // the disturbance may end a daemon that has claimed the route since the last tick

	s.history.note("%s", beginning)
	s.timeline.change(func() {
		d.began = time.Now()
		s.timeline.disturbances = append(s.timeline.disturbances, &d)
	})

	return func() {
		s.history.note("%s", ending)
		s.timeline.change(func() { d.ended = time.Now() })
	}
}

func (t *timeline) change(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
	t.changed = time.Now()
}

func (t *timeline) beginRound() { t.change(func() { t.disturbances = nil }) }

// isEventful reports whether a disturbance has just begun or ended.
func (t *timeline) isEventful() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.changed) < eventfulTime
}

// of returns the disturbances of some kinds.
func (t *timeline) of(k kind) []*disturbance {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(t.disturbances), func(d *disturbance) bool { return !d.is(k) })
}

// has reports whether a disturbance of some kinds satisfies a condition.
func (t *timeline) has(k kind, condition func(*disturbance) bool) bool {
	return slices.ContainsFunc(t.of(k), condition)
}

// mark records a disturbance that takes no time.
func (s *simulation) mark(k kind, h *host) {
	d := &disturbance{kind: k, host: h, began: time.Now(), ended: time.Now()}
	s.timeline.change(func() { s.timeline.disturbances = append(s.timeline.disturbances, d) })
}

// lastRepair returns when the last fault ended, or the present time if the round has had no fault.
func (t *timeline) lastRepair() time.Time {
	faults := t.of(anyFault)
	if len(faults) == 0 {
		return time.Now()
	}
	return slices.MaxFunc(faults, func(a, b *disturbance) int { return a.ended.Compare(b.ended) }).ended
}

package detour

import (
	"cmp"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	// Every askInterval, up to maxAsked relays are asked for their links to the destination.
	askInterval = 2 * time.Minute
	maxAsked    = 8

	// A trial costs some 50 kB, so the pause after a lost trial doubles. It ends early if the route in use
	// becomes worse by the factor worsening.
	minPause  = 30 * time.Second
	maxPause  = 30 * time.Minute
	worsening = 1.5

	// For steadyTime after a move, a further move needs a change that chance cannot explain: the route in use
	// costs relapse times as much as at the move, or the direct path has become cheaper by the factor recovery.
	steadyTime = 10 * time.Minute
	relapse    = 3.5
	recovery   = 1.6

	// After cleanProbes answers in a row, the direct path is probed quickly, so that its recovery is
	// confirmed within 15 seconds. With 10 % loss in each direction, one run in 150 is that long.
	cleanProbes = 24

	// If the direct path loses nothing from the moment at which frames leave it, the frames have probably
	// exceeded a rate limit without a queue. A return within ownLossTime therefore prevents trials for a while.
	ownLossTime = 2 * time.Minute
	minHold     = 30 * time.Minute
	maxHold     = 8 * time.Hour
)

// A situation holds the paths to one destination, with their measurements.
type situation struct {
	direct  route   // its first link is unmeasured unless a direct path works
	current route   // the route in use; likewise if frames take TCP or no path
	relays  []route // the working relays that are neighbours of the destination
	wanted  bool    // frames have been sent recently
}

// A report is a relay's statement about its link to the destination.
type report struct {
	overlay.Quality
	asked, received time.Time
}

// orders are the actions that a chooser asks for.
type orders struct {
	ask    []peer.Name // the relays that have to report
	survey []peer.Name // the routes to probe quickly; zero is the direct path
}

// A chooser decides which relay the frames to one destination take. It has no clock and does no I/O.
type chooser struct {
	detour  table.Detour
	reports map[peer.Name]*report
	trial   *trial

	meter      meter
	origin     origin
	congestion int // see watchCongestion
	overloaded overloads
	comparison *comparison

	pause     backoff.Delay
	nextTrial time.Time
	tolerated float64 // the cost of the route in use up to which nextTrial applies

	left      time.Time          // when frames left the direct path
	leftCost  float64            // what the direct path cost in that trial
	lastLoss  overlay.ProbeCount // the counters of the direct path after its last loss
	lostSince bool               // the direct path has lost probes after the frames left
	hold      backoff.Delay
	heldUntil time.Time
}

func newChooser() *chooser {
	return &chooser{
		reports:    map[peer.Name]*report{},
		overloaded: overloads{},
		pause:      backoff.Delay{Min: minPause, Max: maxPause},
		hold:       backoff.Delay{Min: minHold, Max: maxHold},
	}
}

// receive records a report, unless the relay has not been asked.
func (c *chooser) receive(now time.Time, via peer.Name, q overlay.Quality) {
	if r := c.reports[via]; r != nil {
		r.Quality, r.received = q, now
	}
}

// complete adds the relay's report to a route.
func (c *chooser) complete(r route) route {
	if report := c.reports[r.via]; report != nil {
		r.last = report.Quality
	}
	return r
}

// tick is called once a second. It may change c.detour.
func (c *chooser) tick(now time.Time, s situation) orders {
	s.current = c.complete(s.current)
	rate := c.meter.rate() // the meter restarts if the relay has just failed
	c.meter.add(now, s.current)
	rate = max(rate, c.meter.rate())

	if c.detour.Via != 0 && c.isObsolete(now, s, rate) {
		c.detour = table.Detour{}
		c.trial = nil
		return orders{}
	}
	if !s.wanted || s.current.first.Base == 0 {
		c.congestion = 0
		c.comparison = nil
		c.trial = nil
		return orders{}
	}

	var o orders
	if c.trial == nil {
		o.ask = c.consider(now, s)
	}
	if c.trial != nil {
		o = c.continueTrial(now, s)
	}

	if c.detour.Via != 0 {
		watch := c.watchCongestion(now, s)
		o.ask = append(o.ask, watch.ask...)
		o.survey = append(o.survey, watch.survey...)
	}
	if c.detour.OverDirect && c.directIsRecovering(s) {
		o.survey = append(o.survey, 0)
	}

	// After a move in this tick, the measurements still describe the previous route.
	moved := c.detour.Via != 0 && c.detour.Via != s.current.via
	if c.comparison != nil && !moved {
		o.survey = append(o.survey, s.current.via)
		c.continueComparison(now, s)
	}
	return o
}

// directIsRecovering reports whether the direct path has stopped losing probes, and only its earlier losses
// keep the frames away from it.
func (c *chooser) directIsRecovering(s situation) bool {
	direct := s.direct.first
	clean := direct.Total.Since(c.lastLoss).Probes >= cleanProbes
	return clean && direct.Recent.Lost > 0
}

// isObsolete reports whether the frames are better off without the detour, and plans the next trial if so.
func (c *chooser) isObsolete(now time.Time, s situation, rate float64) bool {
	relay, works := find(s.relays, c.detour.Via)

	// A full queue can drop so many probes that the relay seems to have failed.
	overloaded := c.congestion >= congestedTicks || (c.congestion > 0 && !works)
	if overloaded {
		c.beginComparison(now, rate)
	}

	hasDirect := s.direct.first.Base > 0
	if overloaded || !works || (hasDirect && !c.detour.OverDirect) {
		c.nextTrial = time.Time{}
		return true
	}

	relay = c.complete(relay)
	if !hasDirect || !c.directHasRecovered(now, s.direct, relay) {
		return false
	}

	c.settle(now, s.direct.recent())

	// A relay with a short queue shows its overload only as loss.
	if relay.recent().loss >= heavyLoss {
		c.overloaded.add(now, relay.via, rate)
		c.nextTrial = now.Add(minPause)
	}

	if !c.lostSince && now.Sub(c.left) < ownLossTime {
		c.heldUntil = now.Add(c.hold.Next())
	}
	return true
}

// directHasRecovered follows the losses of the direct path, and compares that path with the detour.
func (c *chooser) directHasRecovered(now time.Time, direct, detour route) bool {
	// The probes that were in flight during the move say nothing about the path without frames.
	if total := direct.first.Total; total.Lost != c.lastLoss.Lost {
		c.lastLoss = total
		c.lostSince = c.lostSince || now.Sub(c.left) > 2*tickInterval
	}

	own, relayed := direct.recent(), detour.recent()
	own.smoothed = own.base // an upload via the relay may fill the uplink
	if detour.congested() {
		relayed.loss = 0
	}

	recovered := own.atWorst()*recovery <= c.leftCost
	relapsed := relayed.atBest() >= c.tolerated
	if now.Sub(c.left) < steadyTime && !recovered && !relapsed {
		return false
	}
	return own.likely() <= relayed.atBest()*returnMargin
}

// settle postpones trials after frames have moved to a route.
func (c *chooser) settle(now time.Time, e estimate) {
	c.pause.Reset()
	c.nextTrial = now.Add(steadyTime)
	c.tolerated = e.likely() * relapse
}

// consider starts a trial if a relay seems better than the route in use. It returns the relays to ask.
func (c *chooser) consider(now time.Time, s situation) (ask []peer.Name) {
	current := s.current.recent()
	candidates := c.promising(now, s.relays, s.current.via, current)

	for _, r := range append(candidates, s.current) {
		if r.via != 0 && c.mustAsk(now, r.via) {
			ask = append(ask, r.via)
		}
	}

	paused := now.Before(c.nextTrial) && current.likely() < c.tolerated
	held := now.Before(c.heldUntil) && s.current.via == 0
	if paused || held || s.current.congested() {
		return ask
	}

	var best route
	for _, r := range candidates {
		r = c.complete(r)
		if r.last.Base > 0 && (best.via == 0 || r.recent().likely() < best.recent().likely()) {
			best = r
		}
	}
	if best.via != 0 && best.recent().seemsBetter(current) {
		c.trial = &trial{began: now, current: s.current.via, challenger: best.via}
	}
	return ask
}

// promising returns the relays that could be better than the route in use, judging by the first link alone.
func (c *chooser) promising(now time.Time, relays []route, inUse peer.Name, current estimate) []route {
	list := slices.DeleteFunc(slices.Clone(relays), func(r route) bool {
		return r.via == inUse || c.isHeld(now, r.via) || !r.recent().seemsBetter(current)
	})

	slices.SortFunc(list, func(a, b route) int { return cmp.Compare(a.recent().likely(), b.recent().likely()) })
	return list[:min(len(list), maxAsked)]
}

// mustAsk reports whether a relay has not been asked recently, and records that it is asked now.
func (c *chooser) mustAsk(now time.Time, via peer.Name) bool {
	if c.reports[via] == nil {
		c.reports[via] = &report{}
	}

	r := c.reports[via]
	if now.Sub(r.asked) < askInterval {
		return false
	}
	r.asked = now
	return true
}

// continueTrial judges the trial, and returns the orders for its next tick.
func (c *chooser) continueTrial(now time.Time, s situation) orders {
	t := c.trial
	challenger, works := find(s.relays, t.challenger)
	challenger = c.complete(challenger)

	v := void
	if works && challenger.last.Base > 0 && s.current.via == t.current && !c.isHeld(now, t.challenger) {
		v = t.judge(now, sample{s.current, challenger}, c.haveReported(t))
	}

	// The trial goes on, because the loss may outlast the transfer.
	if v == won && t.current == 0 && !c.meter.mayLeave(s.direct) {
		v = undecided
	}

	switch v {
	case undecided:
		return orders{survey: []peer.Name{t.current, t.challenger}}
	case won:
		c.move(now, s, t)
	case lost:
		c.nextTrial = now.Add(c.pause.Next())
		c.tolerated = s.current.recent().likely() * worsening
	}
	c.trial = nil
	return orders{}
}

// haveReported reports whether the relays of a trial have reported since it began. A relay in use that has
// never reported, because it runs Weave Net, is judged by its first link.
func (c *chooser) haveReported(t *trial) bool {
	if r := c.reports[t.current]; r != nil && r.Base > 0 && r.received.Before(t.began) {
		return false
	}
	return c.reports[t.challenger].received.After(t.began)
}

// move makes the winner of a trial the detour.
func (c *chooser) move(now time.Time, s situation, t *trial) {
	current, challenger := t.samples[len(t.samples)-1].since(t.samples[0])
	if t.current == 0 {
		c.detour.OverDirect = true
		c.left, c.leftCost = now, current.likely()
		c.lastLoss, c.lostSince = s.direct.first.Total, false
	}

	if c.detour.Via == 0 {
		c.origin = origin{via: t.current, base: current.base}
	}

	c.detour.Via = t.challenger
	c.congestion = 0
	c.settle(now, challenger)
}

func find(routes []route, via peer.Name) (r route, ok bool) {
	i := slices.IndexFunc(routes, func(r route) bool { return r.via == via })
	if i < 0 {
		return route{}, false
	}
	return routes[i], true
}

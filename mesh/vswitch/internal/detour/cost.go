package detour

import (
	"math"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// nearby is added to every round trip, so that the differences within one site count for little.
	nearby = 20 * time.Millisecond
	// lossWeight makes a path that loses 4 % of its probes cost as much as a path of twice the length.
	// TCP suffers more than that from loss, and interactive traffic suffers less.
	lossWeight = 25

	// Frames move to a route that is cheaper by leaveMargin, and return to the direct path when that costs
	// at most returnMargin times as much. The gap between the margins prevents flapping.
	leaveMargin  = 1.25
	returnMargin = 1.1

	// The square root of a number of rare events has a standard deviation of one half, so confidence
	// stands for three standard deviations.
	confidence = 1.5
)

// A route is a direct path or a path via one relay, together with the measurements of its links.
type route struct {
	via   peer.Name       // zero for the direct path
	first overlay.Quality // from this peer to the relay or to the destination
	last  overlay.Quality // from the relay to the destination; zero if the relay has not reported it

	// floor is the round trip of the direct path, if that path works. No relay counts as shorter, because
	// probes do not show capacity: a shorter route may lead through a slow office. Only loss can thus
	// make a relay cheaper than the direct path.
	floor time.Duration
}

// congested reports whether the frames on the route may themselves be the cause of its delay and loss.
func (r route) congested() bool { return r.first.Congested || r.last.Congested }

// queue returns how long probes wait in the queues of the more congested link.
func (r route) queue() time.Duration {
	return max(r.first.Smoothed-r.first.Base, r.first.Queue, r.last.Smoothed-r.last.Base)
}

// recent returns the estimate from the recent probes of both links.
func (r route) recent() estimate { return r.estimate(r.first.Recent, r.last.Recent) }

// since returns the estimate from the probes after an earlier state of the same route.
func (r route) since(earlier route) estimate {
	return r.estimate(r.first.Total.Since(earlier.first.Total), r.last.Total.Since(earlier.last.Total))
}

// restartedSince reports whether a link has been replaced, so that its counters have begun anew.
func (r route) restartedSince(earlier route) bool {
	return r.first.Total.Probes < earlier.first.Total.Probes || r.last.Total.Probes < earlier.last.Total.Probes
}

func (r route) estimate(first, last overlay.ProbeCount) estimate {
	e := estimate{
		base:     max(r.first.Base+r.last.Base, r.floor),
		smoothed: r.first.Smoothed + r.last.Smoothed,
		loss:     1 - (1-first.Loss())*(1-last.Loss()),
		probes:   float64(first.Probes),
	}
	if r.last.Base > 0 {
		e.probes = min(e.probes, float64(last.Probes))
	}
	return e
}

// An estimate describes a whole route.
type estimate struct {
	base, smoothed time.Duration
	loss           float64
	probes         float64 // on which the loss rests
}

func cost(rtt time.Duration, loss float64) float64 {
	return (rtt + nearby).Seconds() * (1 + lossWeight*loss)
}

// likely returns the cost as it was measured.
func (e estimate) likely() float64 { return cost(e.base, e.loss) }

// atBest returns the cost if the route has merely been unlucky.
func (e estimate) atBest() float64 {
	root := max(0, math.Sqrt(e.loss*e.probes)-confidence)
	return cost(e.base, root*root/max(e.probes, 1))
}

// atWorst returns the cost if the route has merely been lucky. It includes the time in queues, so that a
// full uplink, which delays all routes, never makes another route look better.
func (e estimate) atWorst() float64 {
	root := math.Sqrt(e.loss*e.probes) + confidence
	return cost(max(e.base, e.smoothed), root*root/max(e.probes, 1))
}

// seemsBetter reports whether the measurements favour a move from another route to this route.
func (e estimate) seemsBetter(current estimate) bool {
	return e.likely()*leaveMargin < current.likely()
}

// isBetter is like seemsBetter, but also rules out chance.
func (e estimate) isBetter(current estimate) bool { return e.atWorst()*leaveMargin < current.atBest() }

// isUnbeatable reports whether a direct path loses so little that not even a perfect relay would seem better.
func (e estimate) isUnbeatable() bool {
	perfect := estimate{base: e.base}
	return !perfect.seemsBetter(e)
}

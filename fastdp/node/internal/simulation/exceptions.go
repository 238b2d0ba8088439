package simulation

import (
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/mesh/vswitch"
)

// An exception is a case in which the documentation permits some symptoms.
type exception struct {
	name     string
	page     string // that states it, below docs/
	symptoms symptom
	causes   kind
	// applies is called for each disturbance in the round that is of one of the causes.
	applies func(incident, *disturbance) bool
}

// exceptions is the complete list of what the checks excuse. Do not add a row to make a seed pass: fix the product, or
// else document the limit first.
var exceptions = []exception{
	{
		"no path leads to a host that is off or cut off", "design/failover.md",
		lost | late | replaced, poweredOff | partitioned,
		func(i incident, d *disturbance) bool { return i.suffers(d) },
	},
	{
		"frames are lost until the failure of their path is detected", "design/failover.md",
		lost | late, linkDown,
		func(i incident, d *disturbance) bool {
			return d.touches(i.from, i.to) && i.overlaps(d.began, d.began.Add(i.failoverLimit()))
		},
	},
	{
		"relays drop frames while the peers disagree about the routes after a repair", "design/failover.md",
		lost | late, linkDown,
		func(i incident, d *disturbance) bool {
			return d.touches(i.from, i.to) && i.overlaps(d.ended, d.ended.Add(i.failoverLimit()))
		},
	},
	{
		"the detour can fail too", "design/failover.md",
		lost | late | duplicated | replaced, anyFault,
		func(i incident, d *disturbance) bool { return i.isDuring(d) && i.mayNeedDetour(d) },
	},
	{
		"a daemon that has started without a network connects at its next attempt", "reference/mesh.md",
		lost | late | duplicated | replaced, partitioned | linkDown | poweredOff,
		func(i incident, d *disturbance) bool {
			startedMeanwhile := func(other *disturbance) bool {
				return other != d && other.touches(i.from, i.to) && other.ended.After(d.began) && other.began.Before(d.ended)
			}
			return d.touches(i.from, i.to) && i.overlaps(d.began, d.ended.Add(redialLimit)) &&
				i.timeline.has(daemonDown|poweredOff, startedMeanwhile)
		},
	},
	{
		"a frozen daemon looks like a failed path", "design/failover.md",
		lost | late, stalled,
		func(i incident, d *disturbance) bool { return i.suffers(d) },
	},
	{
		"a crash loses the frames in user space", "reference/restarts.md",
		lost | late, killed,
		func(i incident, d *disturbance) bool { return i.suffers(d) && !i.flow.wasInKernelAt(d.began) },
	},
	{
		"without a handover, nothing keeps the frames that wait for a daemon", "reference/restarts.md",
		lost, stopped,
		func(i incident, d *disturbance) bool {
			return i.suffers(d) && !d.host.Handover && !i.flow.wasInKernelAt(d.began)
		},
	},
	{
		"frames wait for a restart for five seconds, and are flooded afterwards", "reference/restarts.md",
		lost | late | duplicated, stopped,
		func(i incident, d *disturbance) bool {
			began, ended := i.outageAround(d)
			return i.suffers(d) && ended.Sub(began)+i.resumeLimit() > vswitch.RestartTimeout && !i.flow.wasInKernelAt(d.began)
		},
	},
	{
		"kernels forward for a minute without a daemon", "reference/restarts.md",
		lost | late | duplicated | replaced, daemonDown | stalled | linkDown,
		func(i incident, d *disturbance) bool {
			// A daemon that has returned only briefly does not start the minute again.
			aMinuteAgo := func(first *disturbance) bool {
				return first.touches(i.from, i.to) && i.ended.Sub(first.began) >= fastdp.DefaultHold
			}
			return i.suffers(d) && d.length() > fastdp.DefaultHold && i.timeline.has(anyFault, aMinuteAgo)
		},
	},
	{
		"frames to unknown addresses are flooded, and floods neither wait for a restart nor arrive only once", "design/failover.md",
		lost | late | duplicated, anyFault,
		func(i incident, d *disturbance) bool {
			forgotten := d.is(killed) && i.suffers(d) && !i.flow.wasInKernelAt(d.began)
			return forgotten || (i.isDuring(d) && !i.flow.workedAt(d.began))
		},
	},
	{
		"an address moves only after its new host has ruled out a loop", "protocol/weavenet-overlay.md",
		lost | late, moved,
		func(i incident, d *disturbance) bool {
			return d.touches(i.from, i.to) && !i.flow.began.Before(d.began) && i.overlaps(d.began, d.began.Add(i.moveLimit()))
		},
	},
	{
		"without a kernel tunnel, routes move to a standby after two seconds", "reference/restarts.md",
		replaced, daemonDown,
		func(i incident, d *disturbance) bool {
			waited := i.began.Sub(i.gateways.lastSeen(i.from, i.to, i.began)) >= standbyWait
			return d.host == i.to && i.isDuring(d) && i.lacksTunnel(d) && waited && !i.usurped
		},
	},
	{
		"without a kernel tunnel, a gateway whose daemon returns only briefly is unreachable after three seconds", "guides/routes.md",
		replaced, daemonDown,
		func(i incident, d *disturbance) bool {
			longAgo := func(first *disturbance) bool { return first.host == i.to && i.began.Sub(first.began) >= bypassWait }
			return d.host == i.to && i.isDuring(d) && i.lacksTunnel(d) && i.bypass && i.timeline.has(daemonDown, longAgo)
		},
	},
	{
		"a host that restarts avoids an unreachable gateway until it has reconnected", "guides/routes.md",
		replaced, daemonDown | poweredOff,
		func(i incident, d *disturbance) bool {
			recent := func(other *disturbance) bool {
				return other.host == i.to && other.began.Before(d.began) && d.began.Before(other.ended.Add(i.recoveryLimit()))
			}
			return d.host == i.from && i.isDuring(d) && i.bypass && i.lacksTunnel(d) && i.timeline.has(anyFault, recent)
		},
	},
	{
		"without a kernel tunnel, nothing passes a frozen daemon at either end of the path to a gateway", "design/failover.md",
		replaced, stalled,
		func(i incident, d *disturbance) bool { return i.suffers(d) && i.lacksTunnel(d) },
	},
	{
		"the timers of a stalled daemon still expire", "design/simulation.md",
		replaced, stalled,
		func(i incident, d *disturbance) bool { return d.host == i.from && i.isDuring(d) && i.bypass },
	},
	{
		"a gateway without a direct path must answer a call at once", "guides/routes.md",
		replaced, lateSegments | slowChannels | lateRoutes,
		func(i incident, d *disturbance) bool { return i.mayNeedDetour(d) },
	},
	{
		"hosts can disagree for a moment about which of several standbys takes over", "guides/routes.md",
		replaced, anyFault,
		func(i incident, d *disturbance) bool {
			isNew := i.gateways.usedBy(i.from, i.began.Add(-i.recoveryLimit())) != i.to
			return isNew && i.isDuring(d) && d.host != i.to && i.gateways.usedBy(i.from, d.began) != i.to
		},
	},
	{
		"a gateway can withdraw its route", "guides/routes.md",
		replaced, routeChanged,
		func(i incident, d *disturbance) bool { return d.host == i.to && !i.began.Before(d.began) },
	},
}

func (i incident) isExcused() bool {
	for _, e := range exceptions {
		applies := func(d *disturbance) bool { return e.applies(i, d) }
		if e.symptoms&i.symptom != 0 && i.timeline.has(e.causes, applies) {
			return true
		}
	}
	return false
}

// overlaps reports whether the incident has a moment in common with a period.
func (i incident) overlaps(from, to time.Time) bool {
	return !i.ended.Before(from) && !i.began.After(to)
}

// isDuring reports whether the incident happened during a disturbance, or during the recovery from it.
func (i incident) isDuring(d *disturbance) bool {
	return i.overlaps(d.began, d.ended.Add(i.recoveryLimit()))
}

// suffers is like isDuring, but only for a disturbance of the incident's hosts or of the path between them.
func (i incident) suffers(d *disturbance) bool { return d.touches(i.from, i.to) && i.isDuring(d) }

// mayNeedDetour reports whether a fault other than d has taken the direct path between the incident's hosts out of
// use. A path that has failed may be held down until the end of the round.
func (i incident) mayNeedDetour(d *disturbance) bool {
	return i.timeline.has(stalled|pathDown, func(other *disturbance) bool {
		return other != d && other.touches(i.from, i.to) && !other.began.After(i.ended)
	})
}

// lacksTunnel reports whether the incident's hosts had no kernel tunnel when d began. A reboot or a long outage
// removes the tunnel until the hosts have recovered.
func (i incident) lacksTunnel(d *disturbance) bool {
	removed := func(other *disturbance) bool {
		recent := other.began.Before(d.began) && d.began.Before(other.ended.Add(i.recoveryLimit()))
		final := other.is(poweredOff) || other.length() > fastdp.DefaultHold
		return other.touches(i.from, i.to) && recent && final
	}
	return !haveTunnel(i.from, i.to) || i.timeline.has(anyFault, removed)
}

// outageAround returns the series of outages of the daemons on the incident's hosts that includes d. The pauses
// in a series are too short for a recovery.
func (i incident) outageAround(d *disturbance) (began, ended time.Time) {
	for _, next := range i.timeline.of(daemonDown) {
		if !next.touches(i.from, i.to) {
			continue
		}

		if next.began.After(ended.Add(i.resumeLimit())) {
			if next.began.After(d.began) {
				break
			}
			began = next.began
		}
		if next.ended.After(ended) {
			ended = next.ended
		}
	}
	return began, ended
}

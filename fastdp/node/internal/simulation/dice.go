package simulation

import (
	"math"
	"math/rand/v2"
	"time"
)

// dice make random choices. They are not safe for concurrent use.
type dice struct{ *rand.Rand }

// fork returns new dice, whose use does not affect the later results of d.
func (d dice) fork() dice { return dice{rand.New(rand.NewPCG(d.Uint64(), d.Uint64()))} }

func (d dice) chance(probability float64) bool { return d.Float64() < probability }

// duration returns a time below limit, in whole microseconds.
func (d dice) duration(limit time.Duration) time.Duration {
	return time.Duration(d.Int64N(int64(limit))).Truncate(time.Microsecond)
}

// scale returns a time between two limits. Each order of magnitude is equally likely.
func (d dice) scale(least, most time.Duration) time.Duration {
	factor := math.Pow(float64(most)/float64(least), d.Float64())
	return time.Duration(float64(least) * factor).Truncate(time.Microsecond)
}

// pick returns an element of a list, which must not be empty.
func pick[T any](d dice, list []T) T { return list[d.IntN(len(list))] }

// An action is a row in a table of operations or faults. S is the kind of simulation.
type action[S any] struct {
	weight int // how often it is chosen, relative to the other rows
	run    func(S, scene)
}

func pickAction[S any](d dice, table []action[S]) action[S] {
	var weighted []action[S]
	for _, a := range table {
		for range a.weight {
			weighted = append(weighted, a)
		}
	}
	return pick(d, weighted)
}

// A scene holds the random parameters of an action.
type scene struct {
	dice
	host  *host
	other *host // differs from host
	brief bool  // a fault ends before a standby would take over
}

// newScene prefers the round's focus, because faults interact most if they hit the same host.
func (s *simulation) newScene(d dice, focus *host) scene {
	sc := scene{dice: d, host: focus}
	if d.chance(0.3) {
		sc.host = pick(d, s.hosts)
	}
	sc.other = pick(d, s.othersThan(sc.host))
	return sc
}

// chooseFocus prefers the active gateway, which has the most to lose.
func (s *simulation) chooseFocus(d dice) *host {
	focus := pick(d, s.hosts)
	if active := s.gateways.usedBy(focus, time.Now()); active != nil && d.chance(0.75) {
		return active
	}
	return focus
}

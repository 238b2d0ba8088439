package detector

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// followUp acts once on each verdict that has lasted for a moment. It repeats the accusation to the
// neighbours, in case they have missed it, and looks for peers that have failed unobserved.
func (d *Detector) followUp(now time.Time) {
	var accusers []peer.Name
	for _, state := range d.suspects {
		if state.failed && !state.followedUp && d.expired(state.failedAt, followUpDelay(state.timeout), 0, now) {
			state.followedUp = true
			accusers = append(accusers, state.accuser)
		}
	}
	if len(accusers) > 0 {
		d.cfg.Repeat(accusers)
		d.pingUnwatched(now)
	}
}

// pingUnwatched pings the neighbours whose watchers may all have failed. If such a neighbour has failed
// too, as when a rack loses power, no peer misses its heartbeats.
func (d *Detector) pingUnwatched(now time.Time) {
	lost := map[peer.Name]int{} // for each neighbour, the number of its own neighbours that have failed
	for _, name := range d.Failed() {
		for c := range d.topo.Entry(name).Conns.All() {
			l := d.links[c.Remote]
			if l == nil || l.watched {
				continue
			}
			if lost[c.Remote]++; lost[c.Remote] == watchers && l.timeout > 0 {
				l.ping(now)
				d.poll(now, l.timeout)
			}
		}
	}
}

package v2

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// KeepBusy implements [overlay.ProbedLink].
func (l *Link) KeepBusy() {
	const sent = sentFrames | sentUnicast
	if l.Params.FastFailover && l.demand.Or(sent)&sent != sent {
		l.Wake()
	}
}

// Quality implements [overlay.ProbedLink].
func (l *Link) Quality() overlay.Quality { return l.quality.Get() }

// Survey implements [overlay.ProbedLink].
func (l *Link) Survey(until time.Time) {
	l.input(func(m *machine, now time.Time) {
		if m.fast && m.state.Established() {
			m.live.Survey(now, until)
		}
	})
}

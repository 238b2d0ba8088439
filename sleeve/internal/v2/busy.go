package v2

import (
	"time"

	"github.com/overweave/overweave/internal/link/liveness"
)

// KeepBusy implements optional.BusyLink.
func (l *Link) KeepBusy() {
	const sent = sentFrames | sentUnicast
	if l.Params.FastFailover && l.demand.Or(sent)&sent != sent {
		l.Wake()
	}
}

// Quality implements optional.MeasuredLink.
func (l *Link) Quality() liveness.Quality { return l.quality.Get() }

// Survey implements optional.MeasuredLink.
func (l *Link) Survey(until time.Time) {
	l.input(func(m *machine, now time.Time) {
		if m.fast && m.state.Established() {
			m.live.Survey(now, until)
		}
	})
}

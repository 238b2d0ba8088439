package fastdp

import (
	"time"

	"github.com/overweave/overweave/internal/link/liveness"
)

// KeepBusy implements optional.BusyLink.
func (l probedLink) KeepBusy() { l.tunnel.Use(1) }

// Quality implements optional.MeasuredLink.
func (l probedLink) Quality() liveness.Quality { return l.quality.Get() }

// Survey implements optional.MeasuredLink.
func (l probedLink) Survey(until time.Time) {
	l.Update(func(now time.Time) {
		l.tester.Survey(now, until)
		if until.After(l.awakeUntil) {
			l.awakeUntil = until
		}
	})
}

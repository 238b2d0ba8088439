package fastdp

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

// KeepBusy implements [overlay.ProbedLink].
func (l probedLink) KeepBusy() { l.tunnel.Use(1) }

// Quality implements [overlay.ProbedLink].
func (l probedLink) Quality() overlay.Quality { return l.quality.Get() }

// Survey implements [overlay.ProbedLink].
func (l probedLink) Survey(until time.Time) {
	l.Update(func(now time.Time) {
		l.tester.Survey(now, until)
		if until.After(l.awakeUntil) {
			l.awakeUntil = until
		}
	})
}

package dial

import (
	"errors"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
)

// RetryRefused makes the targets due that were refused, because the local passwords or revocations have
// changed. Such targets would otherwise wait for up to RetryMax.
func (p *Planner) RetryRefused() {
	now := time.Now()
	for _, t := range p.targets.targets {
		if t.state == targetWaiting && reason.Refused(t.err) && !errors.Is(t.err, reason.ErrNameTaken) {
			t.next, t.interval = now, retryFirst
		}
	}
	p.Replan()
}

// ResumeAt sets the index of the password with which the next attempt to dial a target begins.
func (p *Planner) ResumeAt(key string, password int) {
	if t := p.targets.targets[key]; t != nil {
		t.Password = password
	}
}

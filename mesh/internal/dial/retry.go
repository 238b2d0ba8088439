package dial

import (
	"errors"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/sockerr"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// connected records that a target is connected.
func (d *targetSet) connected(key string) {
	if t := d.targets[key]; t != nil {
		t.state, t.err = targetConnected, nil
		t.never, t.tried = false, true
	}
}

// ended schedules the next attempt after an attempt or its connection has ended.
func (d *targetSet) ended(key string, err error, now time.Time) {
	t := d.targets[key]
	if t == nil {
		return
	}
	wasConnected := t.state == targetConnected
	lived := wasConnected && now.Sub(t.next) > longLived
	first := t.Direct && t.err == nil

	metMember := errors.Is(err, reason.ErrSelf) || errors.Is(err, reason.ErrDuplicate)
	if t.address != nil && t.state == targetAttempting && !metMember {
		t.address.failures++
	}

	t.state, t.err = targetWaiting, err
	t.tried = true
	switch {
	case t.leadsToStranger(), t.once && !wasConnected:
		t.next = now.Add(d.jitter(RetryStranger))
	case errors.Is(err, reason.ErrSelf), errors.Is(err, reason.ErrOurName):
		t.never, t.interval, t.next = true, RetryMax, time.Time{}
		if errors.Is(err, reason.ErrSelf) { // the address may pass to another host
			t.next = now.Add(RetryMax)
		}
	case errors.Is(err, reason.ErrNameTaken): // only an operator can fix this
		t.interval = RetryMax
		d.later(t, now)
	case first && errors.Is(sockerr.Portable(err), syscall.ECONNREFUSED):
		t.next = now.Add(retryStarting)
	case lived && !errors.Is(err, reason.ErrLimit):
		t.next, t.interval = now, retryFirst
	default:
		if errors.Is(err, reason.ErrLimit) { // there will be room later
			t.interval = min(t.interval, 2*retryFirst)
		}
		d.later(t, now)
	}
}

// later schedules a retry with exponential backoff and jitter (section 7.3).
func (d *targetSet) later(t *Target, now time.Time) {
	// The application at the other end may change its decision at any time, and cannot tell us.
	lasting := reason.Refused(t.err) && !errors.Is(t.err, reason.ErrNotAdmittedThere)
	lasting = lasting || errors.Is(t.err, reason.ErrWrongPeer)

	longest := RetryMax
	if t.Direct && !lasting && !d.patient {
		longest = RetryDirectMax
	}
	t.interval = min(t.interval, longest)
	t.next = now.Add(d.jitter(t.interval))
	t.interval = min(t.interval*3/2, longest)
}

// jitter returns a random duration from half to one and a half times the given mean.
func (d *targetSet) jitter(mean time.Duration) time.Duration {
	return mean/2 + time.Duration(d.random(int64(mean)))
}

// resumeFull undoes postponeFull, because this peer has lost its other connections.
func (d *targetSet) resumeFull(now time.Time) {
	for _, t := range d.targets {
		if !t.busy() && errors.Is(t.err, reason.ErrLimit) && t.next.Sub(now) > RetryDirectMax {
			t.next = now
		}
	}
}

// postponeFull postpones a discovered target that is at its connection limit by retryFull.
// Configured targets are exempt: they are redialled only while the peer is unreachable, and may
// then be the only way back into the mesh.
func (d *targetSet) postponeFull(key string, now time.Time) {
	if t := d.targets[key]; t != nil && !t.Direct && errors.Is(t.err, reason.ErrLimit) {
		t.next = now.Add(d.jitter(retryFull))
	}
}

package dial

import (
	"errors"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/engine/sockerr"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// connected records that a target is connected.
func (d *targetSet) connected(key string) {
	if t := d.targets[key]; t != nil {
		t.state, t.err, t.never = targetConnected, nil, false
	}
}

// ended schedules the next attempt after an attempt or its connection has ended.
func (d *targetSet) ended(key string, err error, now time.Time) {
	t := d.targets[key]
	if t == nil {
		return
	}
	lived := t.state == targetConnected && now.Sub(t.next) > longLived
	first := t.Direct && t.err == nil
	t.state, t.err = targetWaiting, err
	switch {
	case errors.Is(err, reason.ErrSelf) && len(d.others(d.resolved[key])) == 0, errors.Is(err, reason.ErrOurName): // a host name may lead to other peers too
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

// others filters out the addresses that are known to lead to the local peer.
func (d *targetSet) others(addrs []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool { return d.own[a] })
}

// later schedules a retry with exponential backoff and jitter (section 7.3).
func (d *targetSet) later(t *Target, now time.Time) {
	longest := RetryMax
	if t.Direct && !reason.Refused(t.err) {
		longest = RetryDirectMax
	}
	t.interval = min(t.interval, longest)
	t.next = now.Add(t.interval/2 + time.Duration(d.random(int64(t.interval))))
	t.interval = min(t.interval*3/2, longest)
}

// postponeFull postpones a discovered target that is at its connection limit by retryFull.
// Configured targets are exempt: they are redialled only while the peer is unreachable, and may
// then be the only way back into the mesh.
func (d *targetSet) postponeFull(key string, now time.Time) {
	if t := d.targets[key]; t != nil && !t.Direct && errors.Is(t.err, reason.ErrLimit) {
		t.next = now.Add(retryFull/2 + time.Duration(d.random(int64(retryFull))))
	}
}

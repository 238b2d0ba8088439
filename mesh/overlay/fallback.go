package overlay

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// fallbackDelay is how long a new connection waits for another link before it tries its fallback
	// link. On a path that works, a link is established within two round trips.
	fallbackDelay = 300 * time.Millisecond
	// relayGrace is how long a possible relay may take to answer a probe, apart from the round trips.
	// It is the interval at which a link repeats an unanswered probe.
	relayGrace = 60 * time.Millisecond

	// delayOver is the event of a fallback link whose fallbackDelay has passed.
	delayOver EventKind = 0
)

// FallbackOverlay is an Overlay whose links implement [FallbackLink].
type FallbackOverlay interface {
	Overlay
	// IsFallback is a marker, and does nothing.
	IsFallback()
}

func isFallback(o Overlay) bool {
	_, ok := o.(FallbackOverlay)
	return ok
}

// FallbackLink is a Link of last resort, such as a link of package mesh/overlay/tcp. It carries frames
// only while no other link of its connection works and no relay is known to work, and it does not keep a
// connection open by itself. It requires [Params.FastFailover].
type FallbackLink interface {
	Link
	// SetActive takes the link out of standby, or returns it there. Links start on standby, where they
	// receive but send no frames and report nothing. Each time a link becomes active, it probes its path
	// and reports Established or Healthy once the remote peer has answered. SetActive does not block.
	SetActive(active bool)
}

// fallback is the part of a Bundle that decides when to use its FallbackLink.
//
// A bundle that sends over its fallback link still counts as down. The routes therefore lead around it
// as they would without that link, and frames get to it only if there is no other way.
type fallback struct {
	member *member // nil if the bundle has no FallbackLink
	link   FallbackLink
	inUse  atomic.Bool // no other link works, and the fallback link does

	// suspect is set while the bundle's best link is late in answering a probe; see verify.
	suspect atomic.Bool

	// guarded by the bundle's mu
	delay     *time.Timer // runs for fallbackDelay after Confirm
	waited    bool        // that time has passed
	needed    bool        // it has been in use, and no other link has worked since
	answers   bool        // the fallback link has answered since it became active
	verifying *time.Timer // runs until the bundle becomes suspect; nil if no answer is awaited
}

// armFallback starts the wait for the first link. The caller holds mu.
func (b *Bundle) armFallback() {
	if f := &b.fallback; f.member != nil {
		f.delay = time.AfterFunc(fallbackDelay, func() { b.onEvent(f.member, Event{Kind: delayOver}) })
	}
}

// stop stops the timers. The caller holds the bundle's mu.
func (f *fallback) stop() {
	for _, t := range []*time.Timer{f.delay, f.verifying} {
		if t != nil {
			t.Stop()
		}
	}
}

// note handles an event of the link of m, after which best and down are the result of choose. It reports
// whether the bundle is down. The caller holds the bundle's mu.
func (f *fallback) note(m *member, e Event, best *member, down bool) bool {
	switch {
	case m == f.member && e.Kind == delayOver:
		f.waited = true
	case m == f.member:
		f.answers = e.Kind == Established || e.Kind == Healthy
	case f.verifying != nil:
		f.verifying.Stop()
		f.verifying = nil
		f.suspect.Store(false)
	}
	if f.member == nil {
		return down
	}
	needed := best != nil && !best.works() && (down || f.waited) && !f.member.failed
	f.link.SetActive(needed)
	f.answers = f.answers && needed
	f.inUse.Store(f.answers)
	f.needed = needed && (f.needed || f.answers)
	return down || f.needed
}

// carrier returns the member that frames are sent over, or nil if there is none.
func (b *Bundle) carrier() *member {
	best := b.best.Load()
	if best != nil && b.fallback.inUse.Load() {
		return b.fallback.member
	}
	return best
}

// whyDown explains why the bundle is down.
func (b *Bundle) whyDown() error {
	if err := b.reasons(func(m *member) bool { return m.link != nil && !m.lastResort }); err != nil {
		return err
	}
	var reasons []string // of links that have never worked, and so have reported nothing
	for _, m := range b.members {
		if m.link == nil || m.lastResort {
			continue
		}
		if remote := m.link.Status().Remote; remote.IsValid() {
			reasons = append(reasons, fmt.Sprintf("%s: no answer from %s (UDP)", m.name, remote))
		} else {
			reasons = append(reasons, m.name+": nothing received from the peer (UDP)")
		}
	}
	return errors.New(strings.Join(reasons, "; "))
}

// verifyRelays probes the links to all neighbours, because a bundle has found that only its fallback link
// works. A firewall that has begun to block UDP has probably broken the idle links too. Without the probes,
// frames would be lost on each of these links in turn until it was found to be down.
func (f *Forwarder) verifyRelays() {
	for _, b := range f.links.All() {
		b.verify()
	}
}

// verify probes the best link if it is believed to work. If the link does not report in time, the bundle
// is suspect until it does. The selector prefers a direct fallback link to a suspect relay.
func (b *Bundle) verify() {
	best, f := b.best.Load(), &b.fallback
	if best == nil || best.probed == nil {
		return
	}
	wait := relayGrace + 2*best.link.Status().RTT
	b.mu.Lock()
	if b.closed || !best.works() || f.verifying != nil {
		b.mu.Unlock()
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(wait, func() {
		b.reporting.Lock() // so that onEvent sees the flag that it clears
		defer b.reporting.Unlock()
		b.mu.Lock()
		late := f.verifying == timer && !b.closed
		if late {
			f.suspect.Store(true)
		}
		b.mu.Unlock()
		if late {
			b.sw.forwarder.linksChanged()
		}
	})
	f.verifying = timer
	b.mu.Unlock()
	best.probed.Probe()
}

package overlay

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// FeatureKey is the handshake key that lists a peer's overlays, in order of preference and
	// separated by spaces.
	FeatureKey = "Overlays"
	// ControlTag is the tag of the mesh messages that carry a Bundle's control messages.
	ControlTag = 7

	// legacyOverlay is the overlay of a peer that sends no FeatureKey. Its control messages have mesh tags of their own.
	legacyOverlay = "sleeve"
	maxCommon     = 256 // the index has one byte
)

// ErrNoCommonOverlay is returned by [Switch.Prepare] if the peers have no overlay in common. A
// common overlay that cannot be used causes a different error.
var ErrNoCommonOverlay = errors.New("no overlays in common with peer")

// These reasons stand in when a link reports none.
var (
	errOnHold = errors.New("on hold")
	errFailed = errors.New("failed")
)

// Bundle holds the links of one mesh connection, one for each overlay that both ends support, and
// sends over the best of them. It is safe for concurrent use.
//
// The best link is the first in order of preference that is established and neither failed nor on
// hold. Until a link is established, it is the first that is neither failed nor on hold. If no such
// link remains, the connection fails.
//
// With [Params.FastFailover], a [ProbedLink] takes over from a failed link only after it has answered
// a new probe, because both links usually share the same network path. While no link works, the bundle
// is down: the connection stays open, and the [Forwarder] routes around it. Frames that
// have no other way then take the bundle's [FallbackLink], if it has such a link.
type Bundle struct {
	sw     *Switch
	remote peer.Name
	bpdus  bool // the remote peer announced BPDUFeatureKey
	report func(Event)
	best   atomic.Pointer[member] // nil: nothing to send over
	down   atomic.Bool            // no link works, but one may recover

	hasBeenDown atomic.Bool
	fallback    fallback

	reporting sync.Mutex     // orders the calls of report; taken before mu
	failing   sync.WaitGroup // closes failed links; added to with mu held and not closed

	mu          sync.Mutex // taken before the switch's
	members     []*member  // by the index in control messages
	legacy      bool       // control messages without index
	established bool
	failed      bool
	closed      bool
}

// commonOverlays returns the names in both lists, in the order of the peer that has dialled.
func commonOverlays(ours, theirs []string, outbound bool) []string {
	order, other := ours, theirs
	if !outbound {
		order, other = theirs, ours
	}
	var common []string
	for _, name := range order {
		if slices.Contains(other, name) && !slices.Contains(common, name) && len(common) < maxCommon {
			common = append(common, name)
		}
	}
	return common
}

// prepare fills the bundle with links for the overlays it can use.
func (b *Bundle) prepare(p Params, overlays map[string]Overlay, ours []string, send func(tag byte, payload []byte) error) error {
	common := []string{legacyOverlay}
	theirs, ok := p.Features[FeatureKey]
	b.legacy = !ok
	if ok {
		common = commonOverlays(ours, strings.Fields(theirs), p.Outbound)
	}
	if !slices.ContainsFunc(common, func(name string) bool { return overlays[name] != nil }) {
		return ErrNoCommonOverlay
	}
	p.HasFallback = p.FastFailover && p.SendBulk != nil && slices.ContainsFunc(common, func(name string) bool {
		return isFallback(overlays[name])
	})
	for i, name := range common {
		m := &member{name: name, index: i}
		b.members = append(b.members, m)
		if err := b.prepareMember(m, i, p, overlays[name], send); err != nil {
			m.failed, m.reason = true, err
		}
	}
	best, _ := choose(b.members, nil)
	if best == nil {
		return fmt.Errorf("no common overlay usable: %w", b.reasons(nil))
	}
	b.best.Store(best)
	return nil
}

func (b *Bundle) prepareMember(m *member, index int, p Params, o Overlay, send func(byte, []byte) error) error {
	if o == nil {
		return errors.New("not offered here")
	}
	p.SendControl = func(tag byte, payload []byte) error {
		if b.legacy {
			return send(tag, payload)
		}
		return send(ControlTag, append([]byte{byte(index), tag}, payload...))
	}
	if sendBulk := p.SendBulk; sendBulk != nil {
		p.SendBulk = func(tag byte, payload []byte) { sendBulk(ControlTag, append([]byte{byte(index), tag}, payload...)) }
	}
	p.Report = func(e Event) { b.onEvent(m, e) }
	p.Receive = b.sw.receive
	p.HasAlternative = func() bool { return b.hasAlternative(m) }
	link, err := o.Prepare(p)
	if err != nil {
		return err
	}
	m.link = link
	m.segmented, _ = link.(SegmentedLink)
	m.datapath, _ = link.(DatapathLink)
	if p.FastFailover {
		m.probed, _ = link.(ProbedLink)
	}
	if f, ok := link.(FallbackLink); ok {
		if m.lastResort, m.probed = true, nil; p.HasFallback && b.fallback.member == nil {
			b.fallback.member, b.fallback.link = m, f
		}
	}
	return nil
}

// Confirm activates the bundle: frames for its peer are routed to it, and its links start sending.
// It has no effect after Close.
func (b *Bundle) Confirm() {
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return
	}
	b.sw.forwarder.links.set(b.remote, b)
	b.armFallback()
	b.mu.Unlock()
	b.sw.run.Expect(func(err error) { b.sw.log.Warn("switch is not running", "err", err) })
	b.sw.forwarder.linksChanged()
	for _, m := range b.members {
		if m.link != nil {
			m.link.Confirm()
		}
	}
}

// Control handles a mesh message with the tag 1, 2, 3 or ControlTag. It ignores malformed messages.
func (b *Bundle) Control(tag byte, payload []byte) {
	index := 0
	if !b.legacy {
		if tag != ControlTag || len(payload) < 2 {
			return
		}
		index, tag, payload = int(payload[0]), payload[1], payload[2:]
	} else if tag == ControlTag {
		return
	}
	if link := b.live(index); link != nil {
		link.Control(tag, payload)
	}
}

func (b *Bundle) live(index int) Link {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed || index >= len(b.members) || b.members[index].failed {
		return nil
	}
	return b.members[index].link
}

// pick returns the member for frames from src to dst: the best one or, if that is a datapath that cannot carry them, the next
// one after it that can, on hold or not; nil if there is none.
func (b *Bundle) pick(src, dst peer.Name) *member {
	best := b.carrier()
	if best == nil || best.carries(src, dst) {
		return best
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.members[best.index+1:] {
		if m.link != nil && !m.failed && !m.lastResort && m.carries(src, dst) {
			return m
		}
	}
	return nil
}

// setsUpDatapath reports whether the link of a datapath, preferred to the one in use, may soon be established.
func (b *Bundle) setsUpDatapath() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	best := b.best.Load()
	return best != nil && slices.ContainsFunc(b.members[:best.index], func(m *member) bool {
		return m.datapath != nil && !m.established && !m.onHold && !m.failed
	})
}

// send sends frames over the best link; it returns false if there is none. captured frames that are flooded were already sent
// by a datapath. A captured frame for a single peer was passed to the port because the datapath could not carry it then: it
// has not sent it, even if it can now.
func (b *Bundle) send(frames []Frame, captured bool) bool {
	m := b.carrier()
	if m == nil {
		return false
	}
	if m.datapath == nil {
		m.send(frames)
		return true
	}
	ok := true
	for i := range frames {
		m := b.pick(frames[i].Src, frames[i].Dst)
		switch {
		case m == nil:
			ok = false
		case !captured || !frames[i].Flooded || !m.kernelFloods():
			m.send(frames[i : i+1])
		}
	}
	return ok
}

// onEvent handles an event of one link, and reports what it means for the bundle as a whole.
func (b *Bundle) onEvent(m *member, e Event) {
	b.reporting.Lock()
	defer b.reporting.Unlock()
	before, wasDown := b.best.Load(), b.down.Load()
	fellBack, wasSuspect := b.fallback.inUse.Load(), b.fallback.suspect.Load()
	first, ended, doubted := b.note(m, e)
	best, down, fallsBack := b.best.Load(), b.down.Load(), b.fallback.inUse.Load()
	for _, link := range doubted {
		link.Probe()
	}
	if fallsBack && !fellBack {
		b.sw.forwarder.verifyRelays()
	}
	if best != before || down != wasDown || fallsBack != fellBack || wasSuspect {
		b.sw.forwarder.linksChanged()
	}
	switch {
	case ended:
		b.report(Event{Kind: Failed, Err: fmt.Errorf("no working overlay to %s: %w", b.remote, b.reasons(nil))})
	case down && (!wasDown || fallsBack != fellBack):
		b.report(Event{Kind: Down, Err: b.whyDown(), Fallback: fallsBack})
	case down:
	case wasDown, m == best && m.probed != nil && e.Kind == Healthy:
		b.report(Event{Kind: Up})
	case best != before && (e.Kind == OnHold || e.Kind == Healthy):
		b.report(e)
	}
	if first {
		b.report(Event{Kind: Established})
	}
}

// note updates the state of a link and selects the best link. first is true when the first link is
// established, and ended when no usable link remains. doubted are the links that have to be probed.
func (b *Bundle) note(m *member, e Event) (first, ended bool, doubted []ProbedLink) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed || b.failed || m.failed {
		return false, false, nil
	}
	current := b.best.Load()
	inUse := m == current && m.works()
	switch e.Kind {
	case Established:
		m.established = true
		first = !b.established && !m.lastResort
		b.established = b.established || first
	case OnHold:
		m.onHold, m.reason = true, cmp.Or(e.Err, errOnHold)
	case Healthy:
		m.onHold, m.unproven, m.reason = false, false, nil
	case Failed:
		m.failed, m.reason = true, cmp.Or(e.Err, errFailed)
		b.failing.Go(m.link.Close) // not within its own call of report
	}
	if inUse && !m.works() {
		for _, other := range b.members {
			if other.probed != nil && other.works() {
				other.unproven = true
				doubted = append(doubted, other.probed)
			}
		}
	}
	best, down := choose(b.members, current)
	b.best.Store(best)
	b.down.Store(b.fallback.note(m, e, best, down))
	b.hasBeenDown.CompareAndSwap(false, b.down.Load())
	b.failed = best == nil
	return first, b.failed, doubted
}

// hasAlternative reports whether frames reach the remote peer without the link of m.
func (b *Bundle) hasAlternative(m *member) bool {
	if !b.down.Load() {
		return b.best.Load() != m
	}
	return b.sw.forwarder.Reachable(b.remote)
}

// reasons returns why members are not used, in one line. If filter is not nil, it selects the members.
func (b *Bundle) reasons(filter func(*member) bool) (all error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.members {
		if m.reason == nil || filter != nil && !filter(m) {
			continue
		}
		err := fmt.Errorf("%s: %w", m.name, m.reason)
		if all == nil {
			all = err
		} else {
			all = fmt.Errorf("%w; %w", all, err)
		}
	}
	return all
}

// Status returns the state of the link in use, or the zero value if there is none. While the bundle is
// down, the link is reported as not established, even if the [FallbackLink] has taken its place.
func (b *Bundle) Status() LinkStatus {
	m := b.best.Load()
	if m == nil {
		return LinkStatus{}
	}
	st := m.link.Status()
	st.Established = st.Established && !b.down.Load()
	return st
}

// Statuses returns the state of the links of all common overlays, in order of preference.
func (b *Bundle) Statuses() []LinkStatus {
	b.mu.Lock()
	members := slices.Clone(b.members)
	b.mu.Unlock()
	var out []LinkStatus
	for _, m := range members {
		if m.link == nil {
			out = append(out, LinkStatus{Overlay: m.name, Reason: m.reason.Error()})
			continue
		}
		out = append(out, m.link.Status())
	}
	return out
}

// Close closes the bundle's links and waits for their goroutines to exit. It is idempotent. Calling
// it from the report function would deadlock.
func (b *Bundle) Close() {
	b.mu.Lock()
	b.closed = true
	b.fallback.stop()
	members := b.members
	b.mu.Unlock()
	b.sw.forwarder.links.drop(b.remote, b)
	b.best.Store(nil)
	b.sw.forwarder.linksChanged()
	for _, m := range members {
		if m.link != nil {
			m.link.Close()
		}
	}
	b.failing.Wait()
}

package vswitch

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/bundle"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	// FeatureKey is the handshake key that lists a peer's overlays, in order of preference and
	// separated by spaces.
	FeatureKey = "Overlays"
	// BPDUFeatureKey is the handshake key with which a peer announces that it forwards spanning tree
	// frames (BPDUs). Its value is "1".
	BPDUFeatureKey = "OverweaveBPDU"
	// ControlTag is the message type, on a mesh connection, of a [Bundle]'s control messages. Peers that
	// send no FeatureKey use the types 1, 2 and 3 instead, for the control messages of sleeve.
	ControlTag = bundle.ControlTag

	legacyOverlay = "sleeve" // the only overlay of a peer that sends no FeatureKey
)

// ErrNoCommonOverlay is wrapped by the error of [Switch.Prepare] if the peers have no overlay in common. A
// common overlay that cannot be used causes a different error.
var ErrNoCommonOverlay = errors.New("no overlays in common with peer")

// Bundle holds the links of one mesh connection, one for each overlay that both ends support. It is
// safe for concurrent use.
//
// Frames take the first link in order of preference that works. Until a link is established, they take
// the first that is neither failed nor on hold. If no such link remains, the connection fails.
//
// With [overlay.Params.FastFailover], a [overlay.ProbedLink] takes over from a failed link only after it has answered
// a new probe. While no link works, the bundle is down: the connection stays open, and frames take a
// relay or, failing that, the bundle's [overlay.FallbackLink].
type Bundle struct {
	sw     *Switch
	remote peer.Name
	links  *bundle.Bundle
}

// Prepare creates the links for a mesh connection. They send nothing before [Bundle.Confirm]. The
// switch fills in the function fields of p, except for the optional SendBulk and ReportLoss.
//
// send must queue a control message without blocking. The caller delivers the messages in order, with
// tag and payload unchanged, to [Bundle.Control] at the other end.
//
// report receives these events, and must neither block nor close the bundle:
//   - Established when the first link is established.
//   - Down and Up when the bundle loses and regains its path, with [overlay.Params.FastFailover] only.
//   - OnHold when the link in use is replaced by a link that was not probed, and Healthy when it returns.
//   - Failed when no usable link remains.
//
// If p.ReportLoss is not nil, it is told whether the link in use is lossy, under the same rules as report.
func (s *Switch) Prepare(p overlay.Params, send func(tag byte, payload []byte) error, report func(overlay.Event)) (*Bundle, error) {
	theirs, offers := p.Features[FeatureKey]
	if !offers {
		theirs = legacyOverlay
	}
	common := bundle.Common(s.names, strings.Fields(theirs), p.Outbound)
	if len(common) == 0 {
		return nil, fmt.Errorf("%w: this peer offers %q, and the other peer %.200q", ErrNoCommonOverlay, strings.Join(s.names, " "), theirs)
	}
	p.HasFallback = p.FastFailover && p.SendBulk != nil && slices.ContainsFunc(common, func(name string) bool {
		_, ok := s.overlays[name].(overlay.FallbackOverlay)
		return ok
	})
	b := bundle.New(bundle.Config{
		Tables: s.forwarder.tables, Remote: p.Remote, Local: p.Local.Addr().Unmap(), Legacy: !offers,
		BPDUs: p.Features[BPDUFeatureKey] == "1", FastFailover: p.FastFailover, HasFallback: p.HasFallback,
		Report: report, ReportLoss: p.ReportLoss, Send: send, Receive: s.forwarder.detours.Receive,
	})
	sendBulk := p.SendBulk
	p.Receive = func(frames []overlay.Frame) { s.receive(p.Remote, frames) }
	for i, name := range common {
		p.SendControl = func(tag byte, payload []byte) error { return send(b.Wrap(i, tag, payload)) }
		if sendBulk != nil {
			p.SendBulk = func(tag byte, payload []byte) { sendBulk(b.Wrap(i, tag, payload)) }
		}
		p.Report = func(e overlay.Event) { b.Handle(i, e) }
		p.ReportLoss = func(lossy bool) { b.SetLossy(i, lossy) }
		p.IdleInterval = func(busy bool) time.Duration { return b.IdleInterval(i, busy) }
		p.HasAlternative = func() bool { return b.HasAlternative(i) }
		link, err := prepareLink(s.overlays[name], p)
		b.Add(name, link, err)
	}
	if err := b.Start(); err != nil {
		b.Close()
		return nil, err
	}
	return &Bundle{sw: s, remote: p.Remote, links: b}, nil
}

// errUnencrypted is the reason why the switch refuses a link that ignores its key.
var errUnencrypted = errors.New("the link does not encrypt, although the mesh has a password; use another overlay, or trust the peer's subnet")

// prepareLink prepares a link of an overlay for the path tables.
func prepareLink(o overlay.Overlay, p overlay.Params) (*table.Link, error) {
	l, err := o.Prepare(p)
	if err != nil {
		return nil, err
	}
	return tableLink(l, p)
}

// tableLink wraps a link that has just been prepared with p for the path tables. If the link ignores
// its key, tableLink closes it and returns an error.
func tableLink(link overlay.Link, p overlay.Params) (*table.Link, error) {
	l := table.NewLink(link)

	// A link gets frames before it is established, so a later check would let some of them leak.
	verifies := l.InKernel() && l.Datapath.VerifiesEncryption()
	if p.Key != nil && !verifies && !l.Status().Encrypted {
		l.Close()
		return nil, errUnencrypted
	}
	return l, nil
}

// Confirm activates the bundle: frames for its peer are routed to it, and its links start sending.
// It has no effect after Close.
func (b *Bundle) Confirm() {
	b.sw.run.Expect(func(err error) { b.sw.log.Warn("switch is not running", "err", err) })
	b.links.Confirm()
	b.sw.forwarder.filters.greet(b.remote)
}

// Control handles a control message that the bundle at the other end has passed to its send function;
// see [Switch.Prepare]. It ignores malformed messages, and does not retain the payload.
func (b *Bundle) Control(tag byte, payload []byte) { b.links.Control(tag, payload) }

// Rekey asks the bundle's links to replace their keys; see [overlay.RekeyedLink].
func (b *Bundle) Rekey() {
	b.links.Each(func(l *table.Link) {
		if l, ok := l.Link.(overlay.RekeyedLink); ok {
			l.Rekey()
		}
	})
}

// Status returns the state of the link in use, or the zero value if no link is usable. While the bundle is
// down, the link is reported as not established, even if the [overlay.FallbackLink] has taken its place.
func (b *Bundle) Status() (st overlay.LinkStatus) {
	if c := b.links.Entries(); c.Current != paths.None {
		st = c.Paths[c.Current].Handle.Status()
		st.Established = st.Established && !c.Down()
	}
	return st
}

// Statuses returns the state of the links of all common overlays, in order of preference.
func (b *Bundle) Statuses() (list []overlay.LinkStatus) {
	for i, p := range b.links.Entries().Paths {
		if p.Handle == nil {
			list = append(list, overlay.LinkStatus{Overlay: p.Overlay, Reason: b.links.Err(i).Error()})
		} else {
			list = append(list, p.Handle.Status())
		}
	}
	return list
}

// QueueDelay returns how long the probes of the link in use currently wait in queues. It is zero
// unless the path to the neighbour is congested. It does not block.
func (b *Bundle) QueueDelay() time.Duration { return b.links.QueueDelay() }

// Drain moves the frames for the peer to other paths. The frames that the peer has already sent keep arriving
// until [Bundle.Close], which the caller must still call. It must not be called from the report function.
func (b *Bundle) Drain() { b.links.Drain() }

// Close closes the bundle's links and waits for their goroutines to exit. It is idempotent. Calling
// it from the report function would deadlock.
func (b *Bundle) Close() { b.links.Close() }

package bundle

import (
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	// fallbackDelay is how long a new connection waits for another link before it tries its fallback
	// link. On a path that works, a link is established within two round trips.
	fallbackDelay = 300 * time.Millisecond
	// sparseFallbackDelay replaces it in a sparse mesh, where relays serve meanwhile. Hosts are slow while
	// such a mesh forms, and each needless fallback is announced to all peers twice.
	sparseFallbackDelay = 10 * time.Second
	// relayGrace is how long a possible relay may take to answer a probe, apart from the round trips.
	// It is the interval at which a link repeats an unanswered probe.
	relayGrace = 60 * time.Millisecond
)

// Handle handles an event of the link with an index.
func (b *Bundle) Handle(index int, e overlay.Event) {
	b.update(func() overlay.Event {
		l := &b.links[index]
		if l.failed || (l.err == errReceiveOnly && e.Kind != overlay.Failed) {
			return overlay.Event{}
		}
		wasInUse := index == b.entries.Current && l.works()
		l.apply(e)
		if l.failed {
			b.failing.Go(b.entries.Paths[index].Handle.Close) // a link must not be closed from within its own report
		}
		if l.fallback != nil {
			l.established = l.established && index == b.tcp
			return overlay.Event{}
		}
		b.entries.Established = b.entries.Established || l.established
		b.endVerification()
		if wasInUse && !l.works() {
			b.demandProof()
		}
		if e.Kind == overlay.Healthy && l.prober != nil && index == slices.IndexFunc(b.links, link.works) {
			return overlay.Event{Kind: overlay.Up} // the link may have moved to other addresses
		}
		return e
	})
}

// SetLossy records whether the link with an index loses many probes.
func (b *Bundle) SetLossy(index int, lossy bool) {
	b.update(func() overlay.Event {
		b.links[index].lossy = lossy
		return overlay.Event{}
	})
}

// demandProof is called when the link in use has failed. The other links usually share its network path,
// so they count as down until they have answered a new probe.
func (b *Bundle) demandProof() {
	for i, l := range b.links {
		if l.prober != nil && l.works() {
			b.links[i].doubted = true
			l.prober.Probe()
		}
	}
}

// update calls change with mu held, chooses again, and tells the mesh what has become of the connection.
// The result of change is the event that caused it, if any.
func (b *Bundle) update(change func() overlay.Event) {
	b.mu.Lock()
	before, after := b.Entries(), &b.entries
	if before.Current == paths.None { // closed or failed
		b.mu.Unlock()
		return
	}
	cause := change()
	b.updateFallback()
	b.choose()
	if !slices.Equal(before.Paths, after.Paths) || before.Established != after.Established || before.Lossy != after.Lossy {
		b.publish(false)
		b.repaceTunnel() // it may have lost its watcher
	}
	if before.Lossy != after.Lossy && b.cfg.ReportLoss != nil {
		b.cfg.ReportLoss(after.Lossy)
	}
	switch {
	case after.Current == paths.None:
		b.cfg.Report(overlay.Event{Kind: overlay.Failed, Err: fmt.Errorf("no working overlay to %s: %w", b.cfg.Remote, b.reasons(true))})
	case after.Down():
		if !before.Down() || after.OverTCP() != before.OverTCP() {
			b.cfg.Report(overlay.Event{Kind: overlay.Down, Err: b.reasons(false), Fallback: after.OverTCP()})
		}
	case before.Down() || cause.Kind == overlay.Up:
		b.cfg.Report(overlay.Event{Kind: overlay.Up})
	case after.Current != before.Current && (cause.Kind == overlay.OnHold || cause.Kind == overlay.Healthy):
		b.cfg.Report(cause)
	}
	if after.Established && !before.Established {
		b.cfg.Report(overlay.Event{Kind: overlay.Established})
	}
	fellBack := after.OverTCP() && !before.OverTCP()
	b.mu.Unlock()

	// A firewall that has begun to block UDP has probably broken the idle links to other peers too.
	// Without probes, frames would be lost on each of those relays in turn until it was found to be down.
	if fellBack {
		b.cfg.Tables.VerifyAll()
	}
}

// choose fills the table in from the facts, and selects the best link. The fallback link is never the
// current link, because it does not keep a connection open by itself.
func (b *Bundle) choose() {
	c := &b.entries
	for i, l := range b.links {
		c.Paths[i].State = l.state()
	}
	c.Current = paths.Best(c.Paths, c.Current, func(p *table.Path) bool { return p.Kind != paths.TCP })
	c.Best = paths.Choose(c.Paths, c.Current).Best
	c.Lossy = c.Current != paths.None && b.links[c.Current].lossy
	// A busy host may need longer for a tunnel than for the fallback link. The tunnel of the previous
	// connection keeps forwarding meanwhile, so only the link's own report ends the set-up.
	c.SetsUpKernel = false
	for i, l := range b.links[:max(c.Best, 0)] {
		c.SetsUpKernel = c.SetsUpKernel || !l.established && l.err == nil && c.Paths[i].Handle.InKernel()
	}
}

// updateFallback keeps the fallback link active exactly while no other link works, but one may recover.
func (b *Bundle) updateFallback() {
	if b.tcp == paths.None || b.links[b.tcp].failed {
		return
	}
	overdue := func(l link) bool { return l.state() == paths.Down || l.state() == paths.Untested && b.waiting == nil }
	needed := !slices.ContainsFunc(b.links, link.works) && slices.ContainsFunc(b.links, overdue)
	tcp := &b.links[b.tcp]
	tcp.fallback.SetActive(needed)
	tcp.established = tcp.established && needed
	for i, l := range b.links {
		if tcp.established && l.state() == paths.Untested {
			b.links[i].doubted = true // the peer is there, so the link has had its chance
		}
	}
}

// Verify probes the link in use if it is believed to work. If the link does not report in time, it is
// late until it does. Verify implements [table.Verifier].
func (b *Bundle) Verify() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	index := b.entries.Current
	if b.verifying != nil {
		return b.verified
	}
	b.verified = make(chan struct{})
	if index == paths.None || b.links[index].prober == nil || !b.entries.Paths[index].State.Works() {
		close(b.verified)
		return b.verified
	}
	rtt := b.entries.Paths[index].Handle.Status().RTT
	var timer *time.Timer
	timer = time.AfterFunc(relayGrace+2*rtt, func() {
		b.update(func() overlay.Event {
			if b.verifying == timer {
				b.links[index].late = true
			}
			return overlay.Event{}
		})
	})
	b.verifying = timer
	b.WakeTunnel() // a resting link would take seconds for a verdict
	b.links[index].prober.Probe()
	return b.verified
}

// endVerification undoes Verify, because a link has reported or the bundle is closing.
func (b *Bundle) endVerification() {
	if b.verifying == nil {
		return
	}
	b.verifying.Stop()
	close(b.verified)
	b.verifying = nil
	if b.entries.Current != paths.None {
		b.links[b.entries.Current].late = false
	}
}

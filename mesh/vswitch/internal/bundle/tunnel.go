package bundle

import (
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// In a full mesh, the link in user space keeps its heartbeat, and so watches the peer and the network path. The
// kernel tunnel beside it rests while it carries no frames. It wakes as soon as there is a reason to doubt it, and
// then fails or stays up by its own probes.

// fullMeshInterval is IdleInterval for a connection that is neither on demand nor metered.
func (b *Bundle) fullMeshInterval(index int, busy bool) time.Duration {
	c := b.Entries()
	if !b.cfg.FastFailover || !c.HasTunnel() || b.cfg.Tables.Load().Sparse() {
		return 0
	}

	link := c.Paths[index]
	if link.State.Works() && link.Handle.Quality().Suspect {
		b.suspectPeer()
	}
	if link.Handle == watcher(c) {
		return b.watcherInterval()
	}
	if !link.Handle.InKernel() {
		return 0
	}

	age := time.Since(b.created)
	if busy {
		b.awakeUntil.Store(int64(age + table.AwakeTime))
	}
	if age < max(table.AwakeTime, time.Duration(b.awakeUntil.Load())) {
		return 0
	}

	// A tunnel that is on hold has to notice its recovery.
	works := link.State == paths.Up || b.receiveOnly
	if !works || watcher(c) == nil {
		return 0
	}
	return table.IdleHeartbeat
}

// watcherInterval is IdleInterval for the link that [watcher] returns.
func (b *Bundle) watcherInterval() time.Duration {
	if b.cfg.Tables.Load().IsPartner(b.cfg.Remote) {
		return table.PartnerHeartbeat
	}
	return 0
}

// watcher returns the working link in user space that notices a dead peer within seconds, or nil.
func watcher(c *table.Connection) *table.Link {
	for _, p := range c.Paths {
		if p.State != paths.Up || p.Kind == paths.TCP || p.Handle.InKernel() {
			continue
		}
		if p.Handle.Probed != nil {
			return p.Handle
		}
	}
	return nil
}

// suspectPeer wakes all tunnels to the peer, at this host and at the other neighbours. The caller holds the
// lock of a link.
func (b *Bundle) suspectPeer() {
	b.WakeTunnel()

	// On a congested line, more messages would delay the answers further.
	now := time.Since(b.created)
	if now < time.Duration(b.warnedUntil.Load()) || b.QueueDelay() > 0 {
		return
	}

	b.warnedUntil.Store(int64(now + table.AwakeTime))
	go b.cfg.Tables.Warn(b.cfg.Remote)
}

// handleWarning handles a message with table.TagWarning.
func (b *Bundle) handleWarning(payload []byte) {
	b.cfg.Tables.Load().Warned(payload)

	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed.Load() && !b.entries.Warns {
		b.entries.Warns = true
		b.publish(false)
	}
}

// WakeTunnel implements [table.Verifier].
func (b *Bundle) WakeTunnel() {
	if b.cfg.Tables.Load().OnDemand(b.cfg.Remote) {
		return
	}

	now := time.Since(b.created)
	if time.Duration(b.awakeUntil.Swap(int64(now+table.AwakeTime))) <= now {
		b.repaceTunnel()
	}
}

// repaceTunnel makes the kernel tunnel ask for its idle interval again.
func (b *Bundle) repaceTunnel() {
	b.Each(func(l *table.Link) {
		if l.InKernel() {
			l.Datapath.Wake()
		}
	})
}

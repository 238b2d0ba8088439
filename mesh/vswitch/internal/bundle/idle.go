package bundle

import (
	"time"

	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// unansweredInterval is the probe interval of an idle link in a sparse mesh while its peer does not respond.
// The usual cause is an overloaded peer, which cannot recover while all its neighbours probe it rapidly.
const unansweredInterval = 4 * time.Second

// IdleInterval implements overlay.Params.IdleInterval for the link with an index. In a sparse mesh, a busy link
// wakes the other links of its bundle and the relays to its peer, because they would take over its frames.
func (b *Bundle) IdleInterval(index int, busy bool) time.Duration {
	tables, c := b.cfg.Tables.Load(), b.Entries()
	if busy {
		tables.NoteUse(b.cfg.Remote, tables.Table(b.cfg.Remote))
	}

	if tables.Metered(b.cfg.Remote) {
		return b.leafInterval(busy)
	}
	if !tables.OnDemand(b.cfg.Remote) {
		return b.fullMeshInterval(index, busy)
	}

	if busy {
		b.Wake()
		tables.WakeRelays(b.cfg.Remote)
	}
	switch {
	case time.Since(b.created) < time.Duration(b.awakeUntil.Load()):
		return 0
	case !c.Established || c.Down():
		return unansweredInterval
	default:
		return table.IdleHeartbeat
	}
}

// leafInterval is IdleInterval for the connection of a leaf. The probes that follow frames are enough to
// notice a failure, so the links have a fast heartbeat only while none of them works and frames are waiting.
func (b *Bundle) leafInterval(busy bool) time.Duration {
	age, c := time.Since(b.created), b.Entries()
	if busy {
		b.awakeUntil.Store(int64(age + table.AwakeTime))
	}

	awake := age < max(table.AwakeTime, time.Duration(b.awakeUntil.Load()))
	if awake && !c.OverTCP() && (!c.Established || c.Down()) {
		return 0
	}
	return table.LeafHeartbeat
}

// Wake implements [table.Verifier]. Links that were idle are probed at once.
func (b *Bundle) Wake() {
	now := time.Since(b.created)
	if time.Duration(b.awakeUntil.Swap(int64(now+table.AwakeTime))) > now {
		return
	}
	if b.cfg.FastFailover {
		go b.Each((*table.Link).Probe) // the caller may hold the lock of a link
	}
}

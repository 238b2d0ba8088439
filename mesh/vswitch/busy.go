package vswitch

import (
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
)

// KeepBusy treats the direct path to a peer as if it had just carried a frame, and reports whether that path
// works. A busy path is probed quickly, and a sparse mesh opens the path if necessary. Call KeepBusy at least ten
// times a second to notice the failure of a peer with which this peer has no traffic. It does not block.
func (f *Forwarder) KeepBusy(name peer.Name) (direct bool) {
	if m := f.sessions.Load(); m != nil {
		m.Use(name)
	}
	best := f.tables.Load().Table(name).Best
	if best == nil || !best.State.Works() || best.Kind != paths.Direct && best.Kind != paths.Session {
		return false
	}
	if link := best.Handle; link != nil && link.Probed != nil {
		link.Probed.KeepBusy()
	}
	return true
}

package vswitch

import (
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// Evidence summarizes what the paths say about a peer. It takes no lock and sends no probe. A mesh.Router
// feeds its [presence.Tracker] with it, and programs should read that tracker instead.
func (f *Forwarder) Evidence(name peer.Name) presence.Paths {
	// The echoes end after a returning daemon's link has begun to work. If they were read last, the peer
	// could seem to have neither.
	echo := f.echoVerdict(name)

	e := f.tables.Load().Evidence(name)
	e.Echo = echo
	_, e.Evicted = f.Evicted()[name]
	return e
}

// WatchEvidence registers a function that is called whenever the result of [Forwarder.Evidence] may have
// changed for any peer. The calls are made as for [Forwarder.Watch].
func (f *Forwarder) WatchEvidence(changed func()) (stop func()) {
	stopRoutes := f.watchRoutes(changed)
	stopEchoes := f.echoWatchers.add(func(Change) { changed() })

	return func() {
		stopRoutes()
		stopEchoes()
	}
}

// echoVerdict returns the verdict on the retained tunnel to a peer.
func (f *Forwarder) echoVerdict(name peer.Name) presence.Verdict {
	entry, exists := f.retained.Entry(name)
	switch {
	case !exists || entry.Blind || entry.Relayed: // no echo will ever come
		return presence.NoPath
	case entry.State == paths.Up:
		return presence.Up
	case entry.State == paths.Late:
		return presence.Pending
	}
	return presence.Down
}

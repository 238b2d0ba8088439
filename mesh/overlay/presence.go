package overlay

import (
	"github.com/overweave/overweave/internal/link/presence"
	"github.com/overweave/overweave/mesh/peer"
)

type (
	// pathsField gives a Switch its presence.PathReader without exporting a name.
	pathsField = presence.PathReader
	// presenceField lets a node or a station pass its presence.Tracker without an exported field.
	presenceField = presence.Carrier
)

// evidence implements presence.PathReader.
func (f *Forwarder) evidence(name peer.Name) presence.Paths {
	e := f.tables.Load().Table(name).Evidence()
	_, e.Evicted = f.Evicted()[name]
	return e
}

// isRemoved reports whether a peer was removed on purpose, so that no path to it may outlive its membership.
func (s *Switch) isRemoved(name peer.Name) bool {
	if _, evicted := s.forwarder.Evicted()[name]; evicted {
		return true
	}
	return s.presence != nil && s.presence.Of(name).State == presence.Gone
}

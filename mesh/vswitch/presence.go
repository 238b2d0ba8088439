package vswitch

import (
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

type (
	// pathsField gives a Switch its presence.PathReader without exporting a name.
	pathsField = presence.PathReader
	// presenceField lets a node or a station pass its presence.Tracker without an exported field.
	presenceField = presence.Carrier
)

// evidence implements presence.PathReader.
func (f *Forwarder) evidence(name peer.Name) presence.Paths {
	// The echoes end after a returning daemon's link has begun to work. If they were read last, the peer
	// could seem to have neither.
	echo := f.echoVerdict(name)

	e := f.tables.Load().Evidence(name)
	e.Echo = echo
	_, e.Evicted = f.Evicted()[name]
	return e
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

// isRemoved reports whether a peer was removed on purpose, so that no path to it may outlive its membership.
func (s *Switch) isRemoved(name peer.Name) bool {
	if _, evicted := s.forwarder.Evicted()[name]; evicted {
		return true
	}
	return s.presence != nil && s.presence.Of(name).State == presence.Gone
}

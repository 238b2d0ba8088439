package overlay

import (
	"github.com/overweave/overweave/internal/link/presence"
	"github.com/overweave/overweave/mesh/peer"
)

// presenceField gives a Switch its presence.PathReader without exporting a name.
type presenceField = presence.PathReader

// evidence implements presence.PathReader.
func (f *Forwarder) evidence(name peer.Name) presence.Paths {
	e := f.tables.Load().Table(name).Evidence()
	_, e.Evicted = f.Evicted()[name]
	return e
}

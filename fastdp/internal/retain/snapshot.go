package retain

import (
	"cmp"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A Status describes a record.
type Status struct {
	Tunnel
	Linked   bool // the mesh provides the tunnel
	Replaced bool // the tunnel is not in the table of paths
	Entry    retained.Entry
}

// A Snapshot holds all records at one moment. It is immutable, and the zero value is empty.
type Snapshot struct {
	Tunnels map[Key]Status
	// Reflectors has the tunnels through which the kernel returns echo frames, by echo address.
	Reflectors map[overlay.MAC]Tunnel
	// Endpoints and IDs have the two parts of each key.
	Endpoints map[Endpoints]bool
	IDs       map[peer.ShortID]bool

	// If several records compete for a reflector or an entry, these maps name the most promising record.
	byEcho map[overlay.MAC]Key
	byPeer map[peer.Name]Key

	unnamed bool                 // the peer of some record is unknown
	orphans map[netip.Addr][]Key // the records of each host that has no link
}

func newSnapshot(records map[Key]*record) *Snapshot {
	s := &Snapshot{
		Tunnels:    make(map[Key]Status, len(records)),
		Reflectors: map[overlay.MAC]Tunnel{},
		Endpoints:  map[Endpoints]bool{},
		IDs:        make(map[peer.ShortID]bool, len(records)),
		byEcho:     map[overlay.MAC]Key{},
		byPeer:     make(map[peer.Name]Key, len(records)),
		orphans:    findOrphans(records),
	}

	for key, r := range records {
		s.Tunnels[key] = r.status()
		s.Endpoints[key.Endpoints] = true
		s.IDs[key.To] = true
		s.unnamed = s.unnamed || r.Peer == 0

		if !r.isBlind() && r.beats(records[s.byEcho[r.Echo]]) {
			s.byEcho[r.Echo] = key
			s.Reflectors[r.Echo] = r.Tunnel
		}
		if r.Peer != 0 && r.beats(records[s.byPeer[r.Peer]]) {
			s.byPeer[r.Peer] = key
		}
	}
	return s
}

func findOrphans(records map[Key]*record) map[netip.Addr][]Key {
	orphans := map[netip.Addr][]Key{}
	for key, r := range records {
		if !r.hasLink() {
			orphans[key.Remote] = append(orphans[key.Remote], key)
		}
	}

	for key, r := range records {
		if r.hasLink() {
			delete(orphans, key.Remote)
		}
	}
	return orphans
}

// beats reports whether a record is more likely to carry frames than another record, which may be nil. The order
// is total, so that equal records give equal snapshots.
func (r *record) beats(other *record) bool {
	if other == nil {
		return true
	}

	order := cmp.Or(
		cmp.Compare(r.promise(), other.promise()),
		r.since.Compare(other.since),
		r.Remote.Compare(other.Remote),
		r.Local.Compare(other.Local),
		cmp.Compare(r.Port, other.Port),
		cmp.Compare(r.To, other.To),
	)
	return order > 0
}

func (r *record) promise() int {
	switch {
	case r.state == replaced && !r.hasLink():
		return 0
	case r.state == replaced:
		return 1
	case r.relayed:
		return 2
	case !r.hasLink():
		return 3
	}
	return 4
}

// Entry implements [retained.Source]. It also finds an adopted tunnel whose peer has not returned.
func (s *Snapshot) Entry(name peer.Name) (e retained.Entry, ok bool) {
	key, ok := s.byPeer[name]
	if !ok && s.unnamed {
		key, ok = s.byEcho[echo.MAC(name)]
	}

	t := s.Tunnels[key]
	if !ok || t.Replaced || (t.Peer != 0 && t.Peer != name) {
		return retained.Entry{}, false
	}
	return t.Entry, true
}

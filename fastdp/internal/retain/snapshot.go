package retain

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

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

	entries map[peer.Name]retained.Entry
	unnamed map[overlay.MAC]retained.Entry // by echo address
	orphans map[netip.Addr][]Key           // the records of each host that has no link
}

func newSnapshot(records map[Key]*record) *Snapshot {
	s := &Snapshot{
		Tunnels: map[Key]Status{}, Reflectors: map[overlay.MAC]Tunnel{}, Endpoints: map[Endpoints]bool{}, IDs: map[peer.ShortID]bool{},
		entries: map[peer.Name]retained.Entry{}, unnamed: map[overlay.MAC]retained.Entry{}, orphans: map[netip.Addr][]Key{},
	}

	// If several records compete for a reflector or an entry, the last record wins.
	for _, r := range slices.SortedFunc(maps.Values(records), byPromise) {
		s.add(r.status())
	}

	for _, t := range s.Tunnels {
		if t.Linked {
			delete(s.orphans, t.Remote)
		}
	}
	return s
}

// byPromise sorts the records that are most likely to carry frames last. Its order is total, so that equal
// records give equal snapshots.
func byPromise(a, b *record) int {
	return cmp.Or(
		cmp.Compare(a.promise(), b.promise()),
		a.since.Compare(b.since),
		a.Remote.Compare(b.Remote), a.Local.Compare(b.Local), cmp.Compare(a.Port, b.Port), cmp.Compare(a.To, b.To),
	)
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

func (s *Snapshot) add(t Status) {
	s.Tunnels[t.Key] = t
	s.Endpoints[t.Endpoints] = true
	s.IDs[t.To] = true
	s.orphans[t.Remote] = append(s.orphans[t.Remote], t.Key)

	if !t.Entry.Blind {
		s.Reflectors[t.Echo] = t.Tunnel
	}

	switch {
	case t.Replaced:
	case t.Peer != 0:
		s.entries[t.Peer] = t.Entry
	case !t.Entry.Blind:
		s.unnamed[t.Echo] = t.Entry
	}
}

// Entry implements [retained.Source]. It also finds an adopted tunnel whose peer has not returned.
func (s *Snapshot) Entry(name peer.Name) (e retained.Entry, ok bool) {
	if e, ok := s.entries[name]; ok || len(s.unnamed) == 0 {
		return e, ok
	}

	e, ok = s.unnamed[echo.MAC(name)]
	return e, ok
}

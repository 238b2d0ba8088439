package dial

import (
	"cmp"
	"math/rand/v2"
	"net/netip"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

func shuffle[T any](list []T) {
	for i := range list {
		j := i + rand.IntN(len(list)-i)
		list[i], list[j] = list[j], list[i]
	}
}

// dialAddr returns the address at which the remote end of a listed connection can be dialled
// (section 7.2, step 3). If the remote end opened the connection, its source port is useless, so
// the port that it announced is used, or else the default port.
func dialAddr(t *topology.Topology, c topology.Conn, port uint16) netip.AddrPort {
	ap, remote := c.Address.AddrPort(), t.Entry(c.Remote)
	if !ap.IsValid() || remote == nil {
		return netip.AddrPort{}
	}
	if !c.Outbound {
		ap = netip.AddrPortFrom(ap.Addr(), cmp.Or(remote.Port, port))
	}
	if ap.Port() == 0 {
		return netip.AddrPort{}
	}
	return ap
}

// learn returns the distinct addresses in the topology that may be dialled. In case a peer invents
// addresses, it returns at most MaxPeers and starts at a random entry.
func learn(t *topology.Topology, connected func(peer.Name) bool, port uint16) (found []candidate) {
	seen := map[netip.AddrPort]bool{}
	entries, self := t.Entries(), t.Own().Name
	first := rand.IntN(len(entries))
	for i := range entries {
		e := entries[(first+i)%len(entries)]
		if e.Name == self {
			continue
		}
		for c := range e.Conns.All() {
			if c.Remote == self || connected(c.Remote) {
				continue
			}
			if ap := dialAddr(t, c, port); ap.IsValid() && !seen[ap] {
				seen[ap] = true
				found = append(found, candidate{name: c.Remote, addr: ap})
			}
			if len(found) == topology.MaxPeers {
				return found
			}
		}
	}
	return found
}

// sampleSize is how many peers are considered in one pass if the mesh exceeds the connection limit.
const sampleSize = 16

// sample returns the addresses of a few random peers that are not connected. If distant is not nil,
// it is indexed like g.Entries, and the peers that it marks come first.
func sample(t *topology.Topology, connected func(peer.Name) bool, distant []bool, port uint16) (found []candidate) {
	g := t.Graph()
	self := g.Own().Name
	var near, far []peer.Name
	for i, e := range g.Entries() {
		switch {
		case e.Name == self || connected(e.Name):
		case distant != nil && distant[i]:
			far = append(far, e.Name)
		default:
			near = append(near, e.Name)
		}
	}
	shuffle(near)
	shuffle(far)
	names := append(far, near...)
	for _, name := range names[:min(len(names), sampleSize)] {
		for witness := range g.Neighbours(name) {
			for c := range witness.Conns.All() {
				if c.Remote != name || witness.Name == self {
					continue
				}
				if ap := dialAddr(t, c, port); ap.IsValid() {
					found = append(found, candidate{name: name, addr: ap})
				}
			}
		}
	}
	return found
}

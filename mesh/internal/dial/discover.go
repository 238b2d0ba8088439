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
// the port that it announced is used, or else the default port. An address that the remote end
// advertises takes precedence.
func dialAddr(remote *topology.Entry, c topology.Conn, port uint16) netip.AddrPort {
	ap := c.Address.AddrPort()
	if !ap.IsValid() || remote == nil {
		return netip.AddrPort{}
	}
	if advertised := remote.Details.Advertised(); advertised.IsValid() {
		return advertised
	}
	if !c.Outbound {
		ap = netip.AddrPortFrom(ap.Addr(), cmp.Or(remote.Port, port))
	}
	if ap.Port() == 0 {
		return netip.AddrPort{}
	}
	return ap
}

// learn returns the distinct observed addresses of each unconnected peer. In case a peer invents
// addresses, it returns at most MaxPeers and starts at a random entry.
func learn(t *topology.Topology, connected func(peer.Name) bool, port uint16) (found []candidate) {
	type sighting struct {
		name peer.Name
		addr netip.AddrPort
	}
	seen := map[sighting]bool{}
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
			if ap := dialAddr(t.Entry(c.Remote), c, port); ap.IsValid() && !seen[sighting{c.Remote, ap}] {
				seen[sighting{c.Remote, ap}] = true
				found = append(found, candidate{name: c.Remote, addr: ap})
			}
			if len(found) == topology.MaxPeers {
				return found
			}
		}
	}
	return found
}

// locate returns the addresses at which the neighbours of a peer see that peer. If its entry has not
// arrived yet, the local peer's neighbours are asked, so that an overloaded entry point need only
// deliver its own entry.
func locate(g *topology.Graph, name peer.Name, port uint16) (found []candidate) {
	e := g.Entry(name)
	for own := range cmp.Or(e.Conns, g.Own().Conns).All() {
		witness := g.Entry(own.Remote)
		if witness == nil || witness == g.Own() {
			continue
		}
		for c := range witness.Conns.All() {
			if c.Remote != name {
				continue
			}
			if at := (candidate{name: name, addr: dialAddr(e, c, port)}); at.addr.IsValid() && !hasAddr(found, at.addr) {
				found = append(found, at)
			}
		}
	}
	return found[:min(len(found), topology.MaxAddrs)]
}

// identify finds out which peers are at the configured targets that have not been dialled yet.
func (d *targetSet) identify(g *topology.Graph) {
	for _, e := range g.Entries() {
		for _, addr := range e.Details.Profile().Addrs {
			if t := d.targets[addr.String()]; t != nil && t.Direct && t.answered == 0 && e != g.Own() {
				t.answered = e.Name
			}
		}
	}
}

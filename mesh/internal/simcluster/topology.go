package main

import (
	"cmp"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// ringMembers returns the peers that have a place on the rings. Real peers keep their places while
// they are down, so that no simulated host becomes adjacent to the daemon.
func (c *cluster) ringMembers() []peer.Name {
	names := []peer.Name{c.daemon}
	for name, h := range c.hosts {
		if h.up() || h.real != nil {
			names = append(names, name)
		}
	}
	return names
}

// adjacency returns the sorted neighbours of each peer in a settled sparse mesh. It reorders names.
func adjacency(names []peer.Name) map[peer.Name][]peer.Name {
	adjacent := make(map[peer.Name][]peer.Name, len(names))
	for ring := range topology.Rings {
		slices.SortFunc(names, func(a, b peer.Name) int {
			return cmp.Compare(topology.Position(a, ring), topology.Position(b, ring))
		})
		for i, name := range names {
			adjacent[name] = append(adjacent[name], names[(i+1)%len(names)], names[(i+len(names)-1)%len(names)])
		}
	}
	for name, list := range adjacent {
		slices.Sort(list)
		adjacent[name] = slices.Compact(list)
	}
	return adjacent
}

// rewire moves the connections of the simulated hosts towards the rings, and announces the changes.
// Like a real peer, a host announces a lost connection first, and its replacement in a later version.
func (c *cluster) rewire() {
	wanted := adjacency(c.ringMembers())
	down := func(name peer.Name) bool { return !c.hosts[name].up() }
	var changed []*topology.Entry
	for name, h := range c.hosts {
		if !h.up() || h.real != nil {
			continue
		}
		next := wanted[name]
		if slices.ContainsFunc(h.adjacent, down) {
			next = slices.Clone(h.adjacent)
		}
		if next = slices.DeleteFunc(next, down); !slices.Equal(next, h.adjacent) {
			h.adjacent = next
			changed = append(changed, c.nextEntry(h))
		}
	}
	for _, h := range c.neighbours {
		c.connect(h, wanted[h.name])
	}
	c.announce(changed)
}

func (h *host) details() topology.Details {
	p := topology.Profile{Timeout: 5 * time.Second, Sparse: true}
	p.Addrs = append(p.Addrs, h.addr())
	return p.Encode()
}

// nextEntry returns a new version of a simulated host's entry.
func (c *cluster) nextEntry(h *host) *topology.Entry {
	var conns []byte
	for _, name := range h.adjacent {
		if remote := c.hosts[name]; remote != nil {
			conns = topology.AppendConn(conns, topology.Conn{
				Remote: name, Outbound: h.name < name, Established: true, Address: topology.AddressOf(remote.addr()),
			})
		}
	}
	e := &topology.Entry{
		Name: h.name, UID: h.uid, Version: 1, Nickname: h.nickname(), ShortID: h.shortID, HasShortID: true,
		Port: h.addr().Port(), Conns: topology.ConnList(conns), Details: h.details(),
	}
	if old := c.entries[h.name]; old != nil {
		e.Version += old.Version
	}
	return e
}

// announce stores entries and sends them to all real hosts.
func (c *cluster) announce(entries []*topology.Entry) {
	for _, e := range entries {
		c.entries[e.Name] = e
	}
	for _, h := range c.neighbours {
		h.real.feed().sendEntries(entries)
	}
}

// relay passes on the new entries of real peers. Simulated hosts refute the suspicions in them.
func (c *cluster) relay(entries []*topology.Entry) {
	for _, e := range entries {
		if old := c.entries[e.Name]; old != nil && !e.Supersedes(old) {
			continue
		}
		news := []*topology.Entry{e}
		for _, s := range e.Details.Profile().Suspects {
			if h := c.hosts[s.Name]; h.up() && h.real == nil {
				news = append(news, c.nextEntry(h))
			}
		}
		c.announce(news)
	}
}

// liveEntries returns the entries of the named peers, except for the hosts that are down.
func (c *cluster) liveEntries(names []peer.Name) (list []*topology.Entry) {
	for _, name := range names {
		if e := c.entries[name]; e != nil && (name == c.daemon || c.hosts[name].up()) {
			list = append(list, e)
		}
	}
	return list
}

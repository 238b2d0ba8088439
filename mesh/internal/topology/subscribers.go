package topology

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// A subscriber of a channel is a peer whose filter matches that channel. The messages of a channel follow
// the broadcast trees, but skip the branches that have no subscriber.

// Channels returns the filter of a peer. The result is empty, and so matches everything, if the peer runs
// Weave Net or if its filter may be out of date. That is also the case until the peer's connections are known,
// because subscribers may lie behind it. e may be nil.
func (e *Entry) Channels() ChannelFilter {
	if e == nil || e.Conns == "" || !e.HasDetails() {
		return ""
	}

	t, _ := e.Details.decode(nil)
	return t.filter
}

// changesChannels reports whether e replaces a known filter of old with a different filter.
func (e *Entry) changesChannels(old *Entry) bool {
	if e.Details == old.Details {
		return false
	}

	before := old.Channels()
	return before != "" && before != e.Channels()
}

// readFilters returns the filters of all peers, by number.
func (g *Graph) readFilters() []ChannelFilter {
	filters := make([]ChannelFilter, len(g.entries))
	for p, e := range g.entries {
		filters[p] = e.Channels()
	}
	return filters
}

// Subscribes reports whether a peer is a subscriber of a channel. An unknown peer is a subscriber.
func (g *Graph) Subscribes(name peer.Name, key ChannelKey) bool {
	return g.Entry(name).Channels().Matches(key)
}

// Subscribers returns the subscribers of a channel, apart from the local peer.
func (g *Graph) Subscribers(key ChannelKey) (names []peer.Name) {
	for p, filter := range g.filters() {
		if number(p) != g.self && filter.Matches(key) {
			names = append(names, g.names[p])
		}
	}
	return names
}

// ChannelHops returns the neighbours to which a channel's broadcast from source is forwarded.
func (g *Graph) ChannelHops(key ChannelKey, source peer.Name) []peer.Name {
	return g.TowardsSubscribers(key, source, g.BroadcastHops(source))
}

// TowardsSubscribers returns the neighbours among hops for which LeadsToSubscribers is true.
func (g *Graph) TowardsSubscribers(key ChannelKey, source peer.Name, hops []peer.Name) []peer.Name {
	deadEnd := func(hop peer.Name) bool { return !g.LeadsToSubscribers(key, source, hop) }
	return slices.DeleteFunc(slices.Clone(hops), deadEnd)
}

// LeadsToSubscribers reports whether a neighbour subscribes to a channel, or leads to a subscriber in the
// broadcast tree of source.
func (g *Graph) LeadsToSubscribers(key ChannelKey, source, hop peer.Name) bool {
	// Most channels are joined by all peers, and then the cost must not grow with the mesh.
	if g.Subscribes(hop, key) {
		return true
	}

	filters := g.filters()
	behind := g.broadcasts().subtree(source)[hop]
	return slices.ContainsFunc(behind, func(p number) bool { return filters[p].Matches(key) })
}

// TowardsMissedSubscribers returns the neighbours that lead to subscribers that a message sent with the routes
// of prev may have missed: they are new, or their route has been replaced. It leaves out the neighbours that are
// subscribers in prev, because those have the messages and take care of the peers behind them.
func (g *Graph) TowardsMissedSubscribers(key ChannelKey, prev *Graph) (hops []peer.Name) {
	missed := func(p number) bool {
		if !g.filters()[p].Matches(key) {
			return false
		}

		name := g.names[p]
		if !prev.Reaches(name) || !prev.Subscribes(name, key) {
			return true
		}
		return !g.keepsRoute(prev, name) && g.keepsRoute(g, name)
	}

	for c := range g.Own().Conns.All() {
		if prev.Subscribes(c.Remote, key) {
			continue
		}
		if behind := g.broadcasts().subtree(g.Own().Name)[c.Remote]; slices.ContainsFunc(behind, missed) {
			hops = append(hops, c.Remote)
		}
	}
	return hops
}

// keepsRoute reports whether prev has a working route to a peer, and all its connections still work in g.
func (g *Graph) keepsRoute(prev *Graph, name peer.Name) bool {
	dist := prev.broadcasts().tree(prev.self).dist
	p, known := prev.number(name)
	if !known || dist[p] < 0 {
		return false
	}

	// As in the search, a peer's parent is the first of its neighbours that is one step closer.
	for p != prev.self {
		neighbours := prev.edges().of(p)
		i := slices.IndexFunc(neighbours, func(q number) bool { return dist[q] == dist[p]-1 && !prev.silent()[pair{q, p}] })
		if i < 0 || !g.delivers(prev.names[neighbours[i]], prev.names[p]) {
			return false
		}
		p = neighbours[i]
	}
	return true
}

// delivers reports whether both peers list their connection, and neither reports it as silent.
func (g *Graph) delivers(a, b peer.Name) bool {
	p, knowsA := g.number(a)
	q, knowsB := g.number(b)
	if !knowsA || !knowsB || g.silent()[pair{p, q}] {
		return false
	}
	return slices.Contains(g.edges().of(p), q) && slices.Contains(g.edges().of(q), p)
}

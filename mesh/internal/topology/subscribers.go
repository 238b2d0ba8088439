package topology

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// A subscriber of a channel is a peer whose filter matches that channel. The messages of a channel follow
// the broadcast trees, but skip the branches that have no subscriber.

// Channels returns the filter of a peer. The result is empty, and so matches everything, if the peer is
// older or if its filter may be out of date. That is also the case until the peer's connections are known,
// because subscribers may lie behind it. e may be nil.
func (e *Entry) Channels() ChannelFilter {
	if e == nil || e.Conns == "" || !e.HasDetails() {
		return ""
	}

	filter, _ := e.Details.decode(nil)
	return filter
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

// ChannelHops returns the neighbours to which a channel's broadcast from source is forwarded. The caller
// must not modify the result.
func (g *Graph) ChannelHops(key ChannelKey, source peer.Name) []peer.Name {
	return g.TowardsSubscribers(key, source, g.BroadcastHops(source))
}

// TowardsSubscribers returns the neighbours among hops that subscribe to a channel, or that lead to a
// subscriber in the broadcast tree of source. The result may be hops itself.
func (g *Graph) TowardsSubscribers(key ChannelKey, source peer.Name, hops []peer.Name) []peer.Name {
	// Most channels are joined by all peers, and then the cost must not grow with the mesh.
	onlyRelays := func(hop peer.Name) bool { return !g.Subscribes(hop, key) }
	src, known := g.number(source)
	if !known || !slices.ContainsFunc(hops, onlyRelays) {
		return hops
	}

	filters := g.filters()
	needed := make([]bool, len(g.names))
	for p, hop := range g.broadcasts().tree(src).hop {
		if hop != nowhere && !needed[hop] {
			needed[hop] = filters[p].Matches(key)
		}
	}

	var kept []peer.Name
	for _, name := range hops {
		if hop, known := g.number(name); !known || needed[hop] || filters[hop].Matches(key) {
			kept = append(kept, name)
		}
	}
	return kept
}

// TowardsNewSubscribers returns the neighbours that lead to subscribers that prev lacks. It leaves out the
// neighbours that are subscribers in prev, because they have received the channel's messages.
func (g *Graph) TowardsNewSubscribers(key ChannelKey, prev *Graph) (hops []peer.Name) {
	var relays []peer.Name
	for c := range g.Own().Conns.All() {
		if !prev.Subscribes(c.Remote, key) {
			relays = append(relays, c.Remote)
		}
	}
	if len(relays) == 0 {
		return nil
	}

	filters := g.filters()
	for p, hop := range g.broadcasts().tree(g.self).hop {
		if hop == nowhere || !filters[p].Matches(key) {
			continue
		}
		if prev.Reaches(g.names[p]) && prev.Subscribes(g.names[p], key) {
			continue
		}
		if name := g.names[hop]; slices.Contains(relays, name) && !slices.Contains(hops, name) {
			hops = append(hops, name)
		}
	}
	return hops
}

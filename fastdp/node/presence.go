package node

import (
	"cmp"
	"maps"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// The values of PeerPresence.Owns.
const (
	ownsAddresses = "addresses"
	ownsRoutes    = "routes"
	ownsBackends  = "backends"
	ownsWorkloads = "workloads"
)

// presence returns Status.Presence. st needs its IPAM and Routes.
func (n *Node) presence(st *Status) []snapshot.PeerPresence {
	peers := n.owners(st)
	for _, m := range n.engines.Router.Members() {
		// A member's own entry is more recent than the records that mention it.
		p := peers.add(m.Name, m.Nickname)
		p.Nickname = cmp.Or(m.Nickname, p.Nickname)
		p.Leaf = m.Leaf
	}
	for name, known := range n.engines.Router.Presence().All() {
		if known.State.Answers() {
			peers.add(name, "")
		}
	}
	delete(peers, st.Mesh.Name)

	list := make([]snapshot.PeerPresence, 0, len(peers))
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		p := peers[name]
		setState(p, n.engines.Router.Presence().Of(name))
		list = append(list, *p)
	}
	return list
}

// owners returns the peers that own anything, whether they are in the mesh or not.
func (n *Node) owners(st *Status) peerSet {
	peers := peerSet{}
	if st.IPAM != nil {
		for _, space := range st.IPAM.Peers {
			p := peers.add(space.Peer, space.Nickname)
			addOwned(p, ownsAddresses)
			p.Leaf = space.Leaf
		}
	}

	for _, route := range st.Routes {
		for _, g := range route.Gateways {
			addOwned(peers.add(g.Peer, g.Nickname), ownsRoutes)
		}
	}

	for _, host := range n.engines.BackendHosts() {
		addOwned(peers.add(host, ""), ownsBackends)
	}

	for _, r := range n.attachments.Directory.Workloads(movable.Record.Live) {
		addOwned(peers.add(r.Host, r.Nickname), ownsWorkloads)
	}
	return peers
}

// A peerSet collects what several engines know about the peers.
type peerSet map[peer.Name]*snapshot.PeerPresence

// add returns the entry of a peer, and creates it if necessary. nickname may be empty.
func (s peerSet) add(name peer.Name, nickname string) *snapshot.PeerPresence {
	if s[name] == nil {
		s[name] = &snapshot.PeerPresence{Peer: name}
	}

	p := s[name]
	p.Nickname = cmp.Or(p.Nickname, nickname)
	return p
}

func addOwned(p *snapshot.PeerPresence, what string) {
	if !slices.Contains(p.Owns, what) {
		p.Owns = append(p.Owns, what)
	}
}

// setState fills in the fields that depend on the peer's presence.
func setState(p *snapshot.PeerPresence, known presence.Presence) {
	// The tracker knows only the leaves that it has seen. The allocator also remembers them across a restart.
	known.Leaf = known.Leaf || p.Leaf

	p.Leaf = known.Leaf
	p.State = peerState(known)
	p.Since = known.Since

	serves := slices.Contains(p.Owns, ownsRoutes) || slices.Contains(p.Owns, ownsBackends)
	p.Expected = known.State != presence.Gone && (serves || !p.Leaf)
}

// peerState returns the word for a presence.
func peerState(p presence.Presence) snapshot.PeerState {
	switch p.State {
	case presence.Present:
		return snapshot.PeerPresent
	case presence.Detached:
		return snapshot.PeerDetached
	case presence.Forwarding:
		return snapshot.PeerForwarding
	case presence.Gone:
		return snapshot.PeerGone
	}

	// Leaves are laptops and devices on poor links, so their silence is ordinary.
	if p.Leaf {
		return snapshot.PeerAway
	}
	return snapshot.PeerUnreachable
}

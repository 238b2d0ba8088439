package node

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// PeerPresence says whether another host is still there, as this host sees it.
type PeerPresence struct {
	Peer     peer.Name `json:"peer"`
	Nickname string    `json:"nickname,omitempty"`
	Leaf     bool      `json:"leaf,omitempty"` // the peer is a leaf, or was a leaf when it was last seen

	State PeerState `json:"state"`
	// Since is when the peer entered the state. It is zero if that was before the node started.
	Since time.Time `json:"since,omitzero"`

	// Owns lists what the peer has in the cluster: "addresses" for address ranges, "routes" if it is a
	// gateway, "backends" of services, and movable "workloads".
	Owns []string `json:"owns,omitempty"`
	// Expected reports that the cluster is degraded while the peer is not present. It is false for a peer
	// that is gone, and for a leaf without routes and backends.
	Expected bool `json:"expected"`
}

// A PeerState is the word that users see for a peer's presence, in reports and in metrics. Later versions
// may add words.
type PeerState string

// The values of [PeerPresence.State].
const (
	PeerPresent     PeerState = "present"     // the peer is in the mesh, and a path to it is not known to have failed
	PeerDetached    PeerState = "detached"    // no connection of the mesh leads to the peer, but it answers on a direct path
	PeerForwarding  PeerState = "forwarding"  // the peer's daemon does not answer, but its kernel still forwards frames
	PeerUnreachable PeerState = "unreachable" // nothing answers
	PeerAway        PeerState = "away"        // nothing answers, and the peer is a leaf
	PeerGone        PeerState = "gone"        // the peer has left the mesh, and was removed, forgotten or revoked
)

// The values of PeerPresence.Owns.
const (
	ownsAddresses = "addresses"
	ownsRoutes    = "routes"
	ownsBackends  = "backends"
	ownsWorkloads = "workloads"
)

// presence returns Status.Presence. st needs its Mesh, IPAM and Routes.
func (n *Node) presence(st *Status) []PeerPresence {
	peers := n.owners(st)
	for _, m := range st.Mesh.Peers {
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

	list := make([]PeerPresence, 0, len(peers))
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		p := peers[name]
		p.setState(n.engines.Router.Presence().Of(name))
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
			p.own(ownsAddresses)
			p.Leaf = space.Leaf
		}
	}

	for _, route := range st.Routes {
		for _, g := range route.Gateways {
			peers.add(g.Peer, g.Nickname).own(ownsRoutes)
		}
	}

	for _, host := range n.engines.Backends() {
		peers.add(host, "").own(ownsBackends)
	}

	for _, r := range n.attachments.Directory.Workloads(movable.Record.Live) {
		peers.add(r.Host, r.Nickname).own(ownsWorkloads)
	}
	return peers
}

// A peerSet collects what several engines know about the peers.
type peerSet map[peer.Name]*PeerPresence

// add returns the entry of a peer, and creates it if necessary. nickname may be empty.
func (s peerSet) add(name peer.Name, nickname string) *PeerPresence {
	if s[name] == nil {
		s[name] = &PeerPresence{Peer: name}
	}

	p := s[name]
	p.Nickname = cmp.Or(p.Nickname, nickname)
	return p
}

func (p *PeerPresence) own(what string) {
	if !slices.Contains(p.Owns, what) {
		p.Owns = append(p.Owns, what)
	}
}

// setState fills in the fields that depend on the peer's presence.
func (p *PeerPresence) setState(known presence.Presence) {
	// The tracker knows only the leaves that it has seen. The allocator also remembers them across a restart.
	known.Leaf = known.Leaf || p.Leaf

	p.Leaf = known.Leaf
	p.State = peerState(known)
	p.Since = known.Since

	serves := slices.Contains(p.Owns, ownsRoutes) || slices.Contains(p.Owns, ownsBackends)
	p.Expected = known.State != presence.Gone && (serves || !p.Leaf)
}

// peerState returns the word for a presence.
func peerState(p presence.Presence) PeerState {
	switch p.State {
	case presence.Present:
		return PeerPresent
	case presence.Detached:
		return PeerDetached
	case presence.Forwarding:
		return PeerForwarding
	case presence.Gone:
		return PeerGone
	}

	// Leaves are laptops and devices on poor links, so their silence is ordinary.
	if p.Leaf {
		return PeerAway
	}
	return PeerUnreachable
}

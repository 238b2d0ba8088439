// Package paths tells how frames reach each other peer, and why, by combining the connections, routes and
// sessions in a report. It does not judge whether a peer is still there: the node reports that.
package paths

import (
	"cmp"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// The kinds of paths. Apart from Direct, Idle and Retained, they are also states of a mesh.ConnStatus.
const (
	Direct      = "direct"
	Idle        = "idle" // the mesh is sparse or one end is a leaf, and the first frame will open a path
	Relayed     = "relayed"
	TCP         = "tcp"
	Pending     = "pending"
	Unreachable = "unreachable"
	Retained    = "retained" // the peer's daemon is away, and both kernels keep their tunnel
)

// OnlyLeaves is the reason why a host that has no other neighbours reaches no further peers.
const OnlyLeaves = "this host is connected only to leaves, which do not relay"

// A Path describes how frames reach one peer. Its texts come from other hosts, and are not escaped.
type Path struct {
	snapshot.PeerPresence

	Kind   string
	Relay  peer.Name // the first relay, if Kind is Relayed or Idle
	Via    string    // its nickname or name
	ViaTCP bool      // frames reach that relay over TCP
	Reason string    // why Kind is not Direct

	Connected bool               // there is a connection to the peer
	Session   bool               // there is a session with the peer
	EndToEnd  bool               // relays cannot decrypt unicast frames
	Link      overlay.LinkStatus // of the connection or session; zero if there is neither

	// Choice has the measurements of the path in use and of its alternate. It is zero in the report of a
	// daemon without a table of paths.
	Choice vswitch.PathStatus
	// OnDemand is true if it is normal to have no connection to the peer.
	OnDemand bool

	failedOver bool // the direct path of the connection has failed, and frames take a relay or TCP
}

// Host returns the peer's nickname or, if it has none, its name.
func (p Path) Host() string { return cmp.Or(p.Nickname, p.Peer.String()) }

// Label is like Host, but also says whether the peer is a leaf.
func (p Path) Label() string {
	if p.Leaf {
		return p.Host() + " (leaf)"
	}
	return p.Host()
}

// String returns the kind of the path in words, such as "relayed via hub".
func (p Path) String() string {
	switch {
	case p.Kind == TCP:
		return "over TCP"
	case p.Kind != Relayed:
		return p.Kind
	case p.ViaTCP:
		return "relayed via " + p.Via + " over TCP"
	}
	return "relayed via " + p.Via
}

// Of returns the path to each other host, sorted by host. That includes the absent hosts that still own anything.
func Of(r api.Report) (list []Path) {
	nicknames, hops := map[peer.Name]string{}, map[peer.Name]peer.Name{}
	conns, sessions := map[peer.Name]*mesh.ConnStatus{}, map[peer.Name]*vswitch.SessionStatus{}
	leaves := map[peer.Name]bool{}
	for _, p := range r.Router.Peers {
		nicknames[p.Name] = p.Nickname
		leaves[p.Name] = p.Leaf
	}
	for _, route := range r.Router.UnicastRoutes {
		hops[route.Dest] = route.Via
	}
	for i, c := range r.Router.Connections {
		conns[c.Name], nicknames[c.Name] = &r.Router.Connections[i], c.Nickname
	}
	for i, s := range r.Switch.Sessions {
		sessions[s.Peer] = &r.Switch.Sessions[i]
	}
	choices := map[peer.Name]vswitch.PathStatus{}
	for _, p := range r.Switch.Paths {
		choices[p.Peer] = p
	}

	relays := func(c mesh.ConnStatus) bool { return !leaves[c.Name] }
	onlyLeaves := len(conns) > 0 && !slices.ContainsFunc(r.Router.Connections, relays)

	for _, host := range r.Presence {
		name := host.Peer
		p, via := describe(conns[name], sessions[name], hops[name])
		p.PeerPresence = host
		p.Choice = choices[name]
		p.OnDemand = r.Router.Sparse || p.Leaf || leaves[r.Router.Name]
		p.failedOver = failedOver(conns[name])

		switch p.State {
		case snapshot.PeerPresent, snapshot.PeerDetached:
			if p.Costlier() {
				p.Kind, p.Reason = Relayed, p.comparison()
			}
		case snapshot.PeerForwarding:
			p.Kind, p.Reason = Retained, "its daemon does not respond"
		default:
			// A route or a session may outlast its peer.
			if p.Kind != Unreachable {
				p.Kind, p.Reason = Unreachable, "the peer does not respond"
			}
		}

		if _, member := nicknames[name]; member && onlyLeaves && !p.Connected && p.Kind == Unreachable {
			p.Reason = OnlyLeaves
		}

		if p.Kind == Relayed {
			p.Relay = cmp.Or(p.Choice.Best.Via, via) // the best relay need not be on the shared route
			p.Via = cmp.Or(nicknames[p.Relay], p.Relay.String())
			p.ViaTCP = conns[p.Relay] != nil && conns[p.Relay].State == TCP
		}
		if p.OnDemand && p.Kind == Relayed && !p.Connected && !p.Session {
			p.Kind, p.Reason = Idle, "a direct path opens with the first frame"
		}
		list = append(list, p)
	}

	slices.SortFunc(list, func(a, b Path) int { return cmp.Or(cmp.Compare(a.Host(), b.Host()), cmp.Compare(a.Peer, b.Peer)) })
	return list
}

// IsLeaf reports whether the host of a report is a leaf.
func IsLeaf(r api.Report) bool {
	return slices.ContainsFunc(r.Router.Peers, func(p mesh.PeerStatus) bool { return p.Name == r.Router.Name && p.Leaf })
}

// ByPeer is like Of, but returns a map.
func ByPeer(r api.Report) map[peer.Name]Path {
	all := map[peer.Name]Path{}
	for _, p := range Of(r) {
		all[p.Peer] = p
	}
	return all
}

// describe returns the path to a peer and its first relay. c and s may be nil, and hop may be zero.
func describe(c *mesh.ConnStatus, s *vswitch.SessionStatus, hop peer.Name) (p Path, via peer.Name) {
	if s != nil {
		p.Session, p.EndToEnd = true, s.EndToEnd
	}
	switch {
	case c != nil:
		p.Connected, p.Kind, p.Reason, p.Link = true, c.State, c.Reason, c.Link
		p.Link.Encrypted = c.Encrypted
		if c.State == "established" && c.Via == 0 {
			p.Kind = Direct
		} else if c.Via != 0 {
			p.Kind = Relayed
		}
		return p, c.Via
	case s != nil && s.Direct:
		p.Kind, p.Link = Direct, s.Link
	case s != nil && s.Via != 0:
		p.Kind, p.Reason, p.Link, via = Relayed, s.Reason, s.Link, s.Via
	case hop != 0:
		p.Kind, p.Reason, via = Relayed, "no connection, and no recent traffic that would need a direct path", hop
	default:
		p.Kind, p.Reason = Unreachable, "no route"
	}
	return p, via
}

package translate

import (
	"cmp"
	"slices"

	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// fallback selects how frames reach a neighbour whose link belongs to another overlay.
type fallback bool

const (
	// fallbackPort outputs to the user port if there is one. It is for frames from local ports.
	fallbackPort fallback = false
	// fallbackUserspace makes an upcall. It is for frames from tunnels, because an upcall preserves
	// the VNI, which names the source peer.
	fallbackUserspace fallback = true
)

// toNeighbours returns the actions that flood a frame to the neighbours in d: one for each tunnel, and
// one for all the neighbours that use other overlays. unreachable is true if no neighbour can be reached.
func (t *Translator) toNeighbours(d overlay.Decision, f fallback) (actions []Action, unreachable bool) {
	var toUserspace Action
	var others []peer.Name
	for _, hop := range d.Flood {
		a, ok := t.toNeighbour(hop, d.Source, hop, f)
		if !ok {
			continue
		}

		if a.Kind == OutputTunnel {
			actions = append(actions, a)
		} else {
			toUserspace = a
			others = append(others, hop)
		}
	}

	if len(others) > 0 {
		toUserspace.Hops = floodsplit.NewHops(others...)
		actions = append(actions, toUserspace)
	}

	slices.SortFunc(actions, func(a, b Action) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Hop, b.Hop)) })
	return actions, len(actions) == 0 && (len(d.Flood) > 0 || d.Drop == overlay.DropNobody)
}

// UserspaceHops returns the neighbours in d that only other overlays reach.
func (t *Translator) UserspaceHops(d overlay.Decision) floodsplit.Hops {
	actions, _ := t.toNeighbours(d, fallbackUserspace)
	for _, a := range actions {
		if a.Kind == Userspace {
			return a.Hops
		}
	}
	return ""
}

// toNeighbour returns the action that sends a frame to a neighbour. ok is false if the neighbour
// has no usable link.
func (t *Translator) toNeighbour(hop, src, dst peer.Name, f fallback) (a Action, ok bool) {
	l := t.Forwarder.Link(hop, src, dst)
	if l == nil {
		return Action{}, false
	}
	if tunnel := t.Tunnels.Of(l); tunnel != nil {
		port, exists := t.Ports.Load().Tunnels[tunnel.UDP]
		id, known := t.VNI(src, dst)
		return Action{Kind: OutputTunnel, Port: port, VNI: id, Outer: tunnel.Outer, Hop: hop, Dst: dst}, exists && known
	}
	if user := t.Ports.Load().user; user != 0 && f == fallbackPort {
		return Action{Kind: Output, Port: user}, true
	}
	return Action{Kind: Userspace, Port: t.UpcallPID.Load()}, true
}

// Reachable reports whether a neighbour has a link or a route.
func (t *Translator) Reachable(name peer.Name) bool {
	if t.Forwarder.Link(name, t.Forwarder.Self(), name) != nil {
		return true
	}
	_, ok := t.Forwarder.Routes().NextHop(name)
	return ok
}

// LinkEnded reports whether the direct link to a neighbour is gone. It checks both the routes and
// the links, because either may change first.
func (t *Translator) LinkEnded(name peer.Name) bool {
	next, _ := t.Forwarder.Routes().NextHop(name)
	return next != name || t.Forwarder.Link(name, t.Forwarder.Self(), name) == nil
}

// SetsUpTunnel reports whether frames to a neighbour go over another overlay only while the tunnel to it is set up.
func (t *Translator) SetsUpTunnel(name peer.Name) bool { return t.Forwarder.SetsUpDatapath(name) }

// AwaitsConnection reports whether a session carries a peer's frames in a full mesh. After a restart, a
// session can start via a relay just before the connection returns with its tunnel.
func (t *Translator) AwaitsConnection(name peer.Name) bool {
	return !t.Sparse() && t.Forwarder.Path(name).Best.Kind == paths.Session.String()
}

// Standing implements [Neighbours].
func (t *Translator) Standing(a Action) Standing {
	if a.Kind != OutputTunnel {
		return Uncertain
	}
	if t.awaitsRelay(a) {
		return Returning
	}

	name, known := t.Forwarder.Routes().Named(a.VNI.Dst())
	if !known && t.Reflectors.LeadsTo(a.Outer.Dst) {
		return Absent
	}

	path := t.Forwarder.Path(name)
	reflects := known && t.Reflectors.All()[EchoMAC(name)].Outer == a.Outer
	switch {
	case !reflects && !t.Reflectors.LeadsTo(a.Outer.Dst):
		return Uncertain
	case !path.Best.Works:
		return Absent
	case !reflects: // the tunnel leads to a former relay
		return Replaced
	case t.SetsUpTunnel(name): // a busy host can take long for its first answer
		return Returning
	case path.Best.Via == 0 && !t.AwaitsConnection(name):
		return Replaced
	case path.Reason == string(paths.Costlier):
		return Replaced
	case path.Reason == string(paths.Unanswered) && t.Frozen(name):
		return Frozen
	case path.Reason == string(paths.Unanswered):
		return Failed
	case t.lingers(a):
		return Lingering
	}
	return Returning
}

// awaitsRelay reports whether an action leads to the relay that the Forwarder still chooses, and the tunnel to
// that relay is being set up again. Frames in user space would reach the same relay as a second copy.
func (t *Translator) awaitsRelay(a Action) bool {
	if a.Hop == 0 || t.Forwarder.Path(a.Dst).Best.Via != a.Hop {
		return false
	}

	return t.SetsUpTunnel(a.Hop) && t.Reflectors.All()[EchoMAC(a.Hop)].Outer == a.Outer
}

// lingers reports whether the tunnel of an action is still open in a sparse mesh. The caller has found that
// the tunnel is out of use although it has not failed, which happens when a session or a connection is retired.
func (t *Translator) lingers(a Action) bool {
	tunnel := t.tunnelTo(a)
	return t.Sparse() && tunnel != nil && tunnel.Established.Load()
}

// Misdirected reports whether the destination peer of an action has changed its short ID. The peer
// would drop frames with the action's VNI.
func (t *Translator) Misdirected(a Action) bool {
	id, known := t.Forwarder.Routes().ShortID(a.Dst)
	return known && id != a.VNI.Dst()
}

// VNI returns the network identifier of frames between two peers; ok is false if one of them has no short ID.
func (t *Translator) VNI(src, dst peer.Name) (v VNI, ok bool) {
	r := t.Forwarder.Routes()
	s, hasSrc := r.ShortID(src)
	d, hasDst := r.ShortID(dst)
	return NewVNI(s, d), hasSrc && hasDst
}

// Peers returns the peers that a VNI names; ok is false if one of them is unknown.
func (t *Translator) Peers(v VNI) (src, dst peer.Name, ok bool) {
	r := t.Forwarder.Routes()
	src, hasSrc := r.Named(v.Src())
	dst, hasDst := r.Named(v.Dst())
	return src, dst, hasSrc && hasDst
}

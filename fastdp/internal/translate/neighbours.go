package translate

import (
	"cmp"
	"slices"

	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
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

// toNeighbours returns the actions that flood a frame for dst to the neighbours in d: one for each tunnel, and
// one for all the neighbours that user space serves. unreachable is true if no neighbour can be reached.
func (t *Translator) toNeighbours(d vswitch.Decision, dst overlay.MAC, f fallback) (actions []Action, unreachable bool) {
	var toUserspace Action
	var others []peer.Name
	for _, hop := range d.Flood {
		a, ok := t.toNeighbour(hop, d.Source, hop, f)
		if !ok {
			continue
		}

		// A flow for flooded frames does not match their source address, so it cannot tell their network.
		if t.Forwarder.Hooks().Filters.LeavesToSwitch(hop, dst) {
			a = t.toUserspace(f)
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
	return actions, len(actions) == 0 && (len(d.Flood) > 0 || d.Drop == vswitch.DropNobody)
}

// UserspaceHops returns the neighbours in d to which user space floods the frames for dst.
func (t *Translator) UserspaceHops(d vswitch.Decision, dst overlay.MAC) floodsplit.Hops {
	actions, _ := t.toNeighbours(d, dst, fallbackUserspace)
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
	return t.toUserspace(f), true
}

// toUserspace returns the action that leaves a frame to user space.
func (t *Translator) toUserspace(f fallback) Action {
	if user := t.Ports.Load().user; user != 0 && f == fallbackPort {
		return Action{Kind: Output, Port: user}
	}
	return Action{Kind: Userspace, Port: t.UpcallPID.Load()}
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

package translate

import (
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Translation of frames from tunnels.

func (t *Translator) tunnelSource(k FlowKey) Result {
	own, known := t.OwnID()
	src, hasName := t.Forwarder.Routes().Named(k.VNI.Src())
	switch {
	case !t.isTunnel(k.Port):
		return resultStale
	case known && k.VNI.Dst() != own:
		return t.toFormerID(k)
	case !known || !hasName:
		return resultUnreachable
	case k.MAC == (overlay.MAC{}):
		return Result{SlowPath: true} // a flow would match heartbeats
	case src == t.Forwarder.Self() || !IsUnicast(k.MAC):
		return resultDrop
	}
	switch tunnel := t.TunnelFrom(k); {
	case tunnel == nil:
		return resultUnreachable
	case t.IsStray(tunnel, src):
		return Result{SlowPath: true, Reversed: true} // see DeliverStray
	}
	if at, known := t.Forwarder.Station(k.MAC); known && at != src {
		return resultStale
	}
	return Result{Actions: []Action{{Kind: Recirc, Port: StageTunnel}}}
}

// toFormerID translates an existing flow that accepts frames for a short ID that this peer no longer
// has, as after a restart with a new ID. The other peers use the former ID until they learn the new
// one, so the flow stays for a moment, or for as long as their tunnel is retained.
func (t *Translator) toFormerID(k FlowKey) Result {
	if _, taken := t.Forwarder.Routes().Named(k.VNI.Dst()); taken {
		return resultStale
	}
	if t.TunnelFrom(k) != nil {
		return Result{Transient: true, Reversed: true}
	}

	return resultUnreachable
}

func (t *Translator) isTunnel(port uint32) bool {
	return t.Ports.Load().ByNumber[port].Role == RoleTunnel
}

// TunnelFrom returns the tunnel through which the frames of a flow arrive, or nil. If several peers
// share the outer address, it prefers the tunnel to the frames' source peer, and then a tunnel that
// passes the reverse-path check.
func (t *Translator) TunnelFrom(k FlowKey) *Tunnel {
	list := t.Tunnels.Arriving(k.Outer, t.Ports.Load().ByNumber[k.Port].UDP)
	if len(list) == 0 {
		return nil
	}
	src, _ := t.Forwarder.Routes().Named(k.VNI.Src())
	for _, tunnel := range list {
		if tunnel.Remote == src {
			return tunnel
		}
	}
	for _, tunnel := range list {
		if !t.FailsReversePath(tunnel, src) {
			return tunnel
		}
	}
	return list[0]
}

// FailsReversePath reports whether frames that entered the overlay at src must not arrive through
// the tunnel, because the tunnel's peer is downstream of this host in src's broadcast tree. Such
// frames are looping, have a forged source, or follow outdated routes.
func (t *Translator) FailsReversePath(tunnel *Tunnel, src peer.Name) bool {
	return slices.Contains(t.Forwarder.Routes().Flood(src), tunnel.Remote)
}

// IsStray reports whether frames for this peer fail the reverse-path check, and cannot be on a detour. A leaf's
// tree begins with its uplink, but its unicast frames may lastingly come via its other neighbour.
func (t *Translator) IsStray(tunnel *Tunnel, src peer.Name) bool {
	return !t.isLeaf(src) && t.FailsReversePath(tunnel, src)
}

// DeliverStray returns the actions for a frame that fails the reverse-path check at its destination peer.
//
// Such a frame may have been delayed on its way through a relay until the direct path had recovered. It is
// delivered if it is for a local address, because it then cannot loop. Flooded frames are dropped.
func (t *Translator) DeliverStray(dst overlay.MAC) []Action {
	return t.deliver(FlowKey{Kind: KindDeliver, MAC: dst}).Actions
}

func (t *Translator) deliver(k FlowKey) Result {
	port, here := t.localPort(k.MAC)
	if !here {
		return resultStale
	}
	return Result{Actions: []Action{{Kind: Output, Port: port}}}
}

func (t *Translator) flood(k FlowKey) Result {
	own, known := t.OwnID()
	if _, here := t.localPort(k.MAC); here || !t.isTunnel(k.Port) {
		return resultStale
	}
	if known && k.VNI.Dst() != own {
		return t.toFormerID(k)
	}

	src, hasName := t.Forwarder.Routes().Named(k.VNI.Src())
	if !known || !hasName {
		return resultUnreachable
	}
	return t.FloodFromTunnel(k, t.Forwarder.Inbound(src, t.Forwarder.Self(), k.MAC))
}

// FloodFromTunnel translates a decision to flood frames that came from another peer. In two cases
// the frames are delivered locally but not passed on:
//
//   - They fail the reverse-path check. Their source may be a leaf, or a retained flow may still accept it.
//     Two peers could otherwise flood to each other in a loop.
//   - They came through the tunnel of a session. Their source then sends a copy to each receiver.
func (t *Translator) FloodFromTunnel(k FlowKey, d vswitch.Decision) Result {
	if tunnel := t.TunnelFrom(k); tunnel != nil && (t.FailsReversePath(tunnel, d.Source) || t.bypassesTree(tunnel, d.Source)) {
		d.Flood = nil
	}
	var actions []Action
	if d.Local {
		actions = t.Ports.Load().outputs(noPort)
	}
	hops, _ := t.toNeighbours(d, k.MAC, fallbackUserspace)
	return flooded(k, append(actions, hops...), false)
}

func (t *Translator) bypassesTree(tunnel *Tunnel, src peer.Name) bool {
	hop, _ := t.Forwarder.Routes().NextHop(src)
	return tunnel.Remote == src && hop != src && t.Sparse()
}

func (t *Translator) relay(k FlowKey) Result {
	own, known := t.OwnID()
	if known && k.VNI.Dst() == own || !t.isTunnel(k.Port) {
		return resultStale
	}
	src, dst, ok := t.Peers(k.VNI)
	if !known || !ok {
		return resultUnreachable
	}
	tunnel := t.TunnelFrom(k)
	switch {
	case tunnel == nil:
		return resultUnreachable
	case src == t.Forwarder.Self():
		return Result{SlowPath: true} // returned to us: see PacketTooBig
	case t.FailsReversePath(tunnel, src):
		return Result{SlowPath: true, Reversed: true} // may also be an ICMP error; see PacketTooBig
	}
	hop := t.Forwarder.Inbound(src, dst, k.MAC).Hop
	if hop == 0 {
		if _, routed := t.Forwarder.Routes().NextHop(dst); routed {
			return Result{Transient: true, Reversed: true} // the source has not learned the new route yet
		}
		return resultUnreachable
	}
	a, ok := t.toNeighbour(hop, src, dst, fallbackUserspace)
	switch {
	case !ok:
		return resultUnreachable
	case a.Kind == OutputTunnel && a.Outer == k.Outer.Reversed() && a.Port == k.Port:
		return Result{SlowPath: true, Reversed: true} // the frame would go back to its previous hop
	case hop != dst && !slices.Contains(t.Forwarder.Routes().Flood(tunnel.Remote), hop):
		// The neighbour can reach hop without us, so it must be unaware that we have lost our link
		// to dst. Until it finds out, relaying could create a loop.
		return Result{Transient: true, Reversed: true}
	}
	return Result{Actions: []Action{a}}
}

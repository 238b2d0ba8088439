package translate

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// BroadcastARP returns the key for the ARP broadcasts of the frames that a source flow admits. ok is
// false for other kinds of flows, and for frames with VLAN tags, whose broadcasts have ordinary flows.
func (k FlowKey) BroadcastARP() (arp FlowKey, ok bool) {
	arp = FlowKey{
		Kind: KindFromPort, Port: k.Port, VNI: k.VNI, Outer: k.Outer,
		MAC: overlay.MAC(odp.Broadcast()), Proto: Proto{Set: true, Type: odp.TypeARP},
	}
	if k.Kind == KindTunnelSource {
		arp.Kind = KindFlood
	}
	return arp, k.Kind.MatchesSource() && k.VLANs == VLANs{}
}

// Resolve passes a frame that missed the flow table to [vswitch.Forwarder.Resolve], which may change
// its destination address. It takes the decision and the actions for the frame's flow, and returns the
// decision and the actions for this frame.
//
// Unicast frames are passed too. The reply to a flooded request is usually the first frame from its
// sender, so it misses the flow table and reveals the sender's IP address.
func (t *Translator) Resolve(k FlowKey, packet []byte, d vswitch.Decision, actions []Action, now time.Time) (vswitch.Decision, []Action) {
	switch k.Kind {
	case KindToPeer, KindFromPort:
		return t.resolveLocal(k, packet, d, actions, now)
	case KindDeliver, KindFlood:
		resolved := t.Forwarder.Resolve(now, d.Source, packet, d)
		if k.IsResolution() && len(resolved.Flood) < len(d.Flood) { // leaves are spared the request
			actions = t.FloodFromTunnel(k, resolved).Actions
		}
		return resolved, actions
	}
	return d, actions // the source is not trusted, the frame is relayed, or the switch has seen it
}

// resolveLocal is Resolve for a frame from a local port.
func (t *Translator) resolveLocal(k FlowKey, packet []byte, d vswitch.Decision, actions []Action, now time.Time) (vswitch.Decision, []Action) {
	resolved := t.Forwarder.Resolve(now, t.Forwarder.Self(), packet, d)
	if !k.IsResolution() {
		return resolved, actions
	}

	if resolved.Hop != 0 {
		a, ok := t.toNeighbour(resolved.Hop, resolved.Source, resolved.Dst, fallbackUserspace)
		if !ok {
			return resolved, nil
		}
		return resolved, []Action{a}
	}

	// Whether a leaf gets a request differs from frame to frame. The user port cannot carry that choice, and
	// the switch would take the frame from the port for a retransmission.
	via := fallbackPort
	if slices.ContainsFunc(d.Flood, t.isLeaf) {
		via = fallbackUserspace
	}
	hops, _ := t.toNeighbours(resolved, k.MAC, via)
	return resolved, append(t.Ports.Load().outputs(k.Port), hops...)
}

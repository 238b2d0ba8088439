package translate

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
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

// Resolve passes a frame that missed the flow table to [overlay.Forwarder.Resolve], which may change
// its destination address. It takes the decision and the actions for the frame's flow, and returns the
// decision and the actions for this frame.
//
// Unicast frames are passed too. The reply to a flooded request is usually the first frame from its
// sender, so it misses the flow table and reveals the sender's IP address.
func (t *Translator) Resolve(k FlowKey, packet []byte, d overlay.Decision, actions []Action, now time.Time) (overlay.Decision, []Action) {
	switch k.Kind {
	case KindToPeer, KindFromPort:
	case KindDeliver, KindFlood:
		return t.Forwarder.Resolve(now, d.Source, packet, d), actions
	default: // the source is not trusted, the frame is relayed, or the switch has seen it
		return d, actions
	}
	switch d = t.Forwarder.Resolve(now, t.Forwarder.Self(), packet, d); {
	case !k.IsResolution():
		return d, actions
	case d.Hop == 0:
		return d, t.FloodFromPort(k, d).Actions
	}
	if a, ok := t.toNeighbour(d.Hop, d.Source, d.Dst, fallbackUserspace); ok {
		return d, []Action{a}
	}
	return d, nil
}

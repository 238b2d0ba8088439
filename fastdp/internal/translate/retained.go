package translate

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// This file looks up what the tables of paths say about kernel state that the translation no longer has.

// Entry implements [retained.Source].
func (t *Translator) Entry(name peer.Name) (retained.Entry, bool) {
	return t.Retained.Load().Entry(name)
}

// Choose returns what the table of a tunnel's peer makes of the tunnel.
func (t *Translator) Choose(s retain.Status) retained.Use {
	if s.Replaced {
		return retained.Never
	}

	name := s.Peer
	if name == 0 { // the routes may be ahead of the record
		name, _ = t.Forwarder.Routes().Named(s.To)
	}
	return t.Forwarder.Hooks().Retained.Choose(name, s.Entry)
}

// UseOwn returns the use of a tunnel for this host's own frames to a MAC address.
func (t *Translator) UseOwn(at retain.Endpoints, vni VNI, dst overlay.MAC) retained.Use {
	s, exists := t.Retained.Load().Tunnels[retain.Key{Endpoints: at, To: vni.Dst()}]
	if !exists || t.hasMoved(dst, s.Tunnel) {
		return retained.Never
	}

	// Weave Net restarts with a new short ID, and drops the frames for its former ID at once.
	if s.Entry.Blind && t.isRenumbered(s.Peer, vni.Dst()) {
		return retained.Never
	}

	// Other daemons accept a former short ID only briefly, so frames must not return to the tunnel with it.
	use := t.Choose(s)
	if use == retained.Standby && t.IsOutdated(vni, s.Peer) {
		return retained.Never
	}
	return use
}

// IsOutdated reports whether this host or a peer has another short ID than the VNI of their frames says.
func (t *Translator) IsOutdated(vni VNI, dst peer.Name) bool {
	own, known := t.OwnID()
	return !known || own != vni.Src() || t.isRenumbered(dst, vni.Dst())
}

func (t *Translator) isRenumbered(name peer.Name, former peer.ShortID) bool {
	id, known := t.Forwarder.Routes().ShortID(name)
	return known && id != former
}

// hasMoved reports whether a MAC address is known at another peer than that of a tunnel. After a restart, a link
// can work before the routes have the short ID of its peer. Until then, the address counts as not moved.
func (t *Translator) hasMoved(mac overlay.MAC, tunnel retain.Tunnel) bool {
	at, known := t.Forwarder.Station(mac)
	switch {
	case !known:
		return false
	case tunnel.Peer != 0 || at == t.Forwarder.Self():
		return at != tunnel.Peer
	}

	return t.isRenumbered(at, tunnel.To)
}

// Use returns the use of the tunnel into which a flow has been sending.
func (t *Translator) Use(k FlowKey, a Action) retained.Use {
	key := t.Egress(a)
	if !k.FromTunnel() {
		return t.UseOwn(key.Endpoints, a.VNI, k.MAC)
	}

	s, exists := t.Retained.Load().Tunnels[key]
	if !exists {
		return retained.Never
	}
	return t.Choose(s)
}

// Accepts reports whether an existing flow may go on matching its frames: they come from a local port, or both
// their tunnel and their source peer are still there or retained.
func (t *Translator) Accepts(k FlowKey) bool { return !k.FromTunnel() || t.lasts(t.Ingress(k)) }

// Leads is like Accepts for the tunnel and the destination peer of an action.
func (t *Translator) Leads(a Action) bool { return a.Kind != OutputTunnel || t.lasts(t.Egress(a)) }

// lasts checks the two parts of a key separately, because a peer's frames may arrive via another relay than
// this host's frames take.
func (t *Translator) lasts(key retain.Key) bool {
	s := t.Retained.Load()
	open := len(t.Tunnels.Arriving(OuterOf(key.Endpoints).Reversed(), key.Port)) > 0
	_, member := t.Forwarder.Routes().Named(key.To)
	return (open || s.Endpoints[key.Endpoints]) && (member || s.IDs[key.To])
}

// Egress returns the key of the record for an OutputTunnel action.
func (t *Translator) Egress(a Action) retain.Key {
	udp := t.Ports.Load().ByNumber[a.Port].UDP
	return retain.Key{Endpoints: a.Outer.Endpoints(udp), To: a.VNI.Dst()}
}

// Ingress returns the key of the record for the responses to the frames that a flow takes from a tunnel.
func (t *Translator) Ingress(k FlowKey) retain.Key {
	return t.Egress(Action{Port: k.Port, VNI: k.VNI.Reversed(), Outer: k.Outer.Reversed()})
}

// Evicted reports whether the operator has removed the peer with the given name or address. Either may be zero.
func (t *Translator) Evicted(name peer.Name, addr netip.Addr) bool {
	for evicted, at := range t.Forwarder.Evicted() {
		if evicted == name || (at.IsValid() && at == addr) {
			return true
		}
	}
	return false
}

package overlay

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/overlay/internal/neighbour"
	"github.com/overweave/overweave/mesh/peer"
)

// A Claim reports that a MAC address has used an IP address in ARP or IPv6 neighbour discovery.
type Claim struct {
	Addr netip.Addr
	// MAC is the source address of the frame, and Peer is where the frame entered the overlay.
	MAC  MAC
	Peer peer.Name
	// PreviousMAC and PreviousPeer describe the claim that this claim has replaced. They are zero if
	// the address is new or has not moved. A move need not be a fault: floating addresses move, and
	// the addresses of stopped containers are reused.
	PreviousMAC  MAC
	PreviousPeer peer.Name
}

// ObserveClaims calls observe when an IP address is first claimed, when it moves, and at most once a
// minute while the same claim is repeated, until stop is called. It replaces any previous observer.
// observe is called concurrently and must not block.
//
// The forwarder sees all claims that are flooded, such as gratuitous ARP. It does not see unicast
// frames that the local bridge or a kernel datapath forwards.
func (f *Forwarder) ObserveClaims(observe func(Claim)) (stop func()) {
	f.observeClaims.Store(&observe)
	return func() { f.observeClaims.CompareAndSwap(&observe, nil) }
}

// Claims returns the latest claim for each known IP address, in no particular order and without the previous claims.
func (f *Forwarder) Claims() (list []Claim) {
	f.neighbours.Each(func(addr netip.Addr, b neighbour.Binding) {
		list = append(list, Claim{Addr: addr, MAC: b.MAC, Peer: b.Peer})
	})
	return list
}

// Resolve learns IP addresses from ARP and neighbour discovery, and keeps ARP requests for known
// addresses from being flooded. d is the decision for a frame that entered the overlay at the peer
// src. For most frames, Resolve returns d unchanged.
//
// If frame is a local ARP request for an address at another peer, Resolve overwrites the frame's
// destination with the MAC address of the target, and returns a decision with a Hop. If the target is
// on this host, it returns [DropLocal]. The target always replies itself. If it does not, the
// sender's retransmission is flooded. Gratuitous ARP and duplicate address detection are always
// flooded. Multicast neighbour solicitations are treated like ARP requests.
// With [SwitchConfig.NoSnooping], all requests are flooded.
//
// A [Switch] calls Resolve for every frame. A kernel datapath calls it for broadcast ARP, for
// multicast neighbour discovery, and for any other frame that reaches user space.
func (f *Forwarder) Resolve(now time.Time, src peer.Name, frame []byte, d Decision) Decision {
	m, ok := neighbour.Parse(frame)
	local := src == f.self
	if !ok || !local && !d.Local || d.Drop == DropForeign || d.Drop == DropOwn || d.Drop == DropSourceLimit {
		return d
	}
	r := f.neighbours.Handle(now, m, src, local && !f.floodRequests.Load())
	if observe := f.observeClaims.Load(); r.Report && observe != nil {
		(*observe)(Claim{Addr: m.Claim, MAC: m.Source, Peer: src, PreviousMAC: r.Previous.MAC, PreviousPeer: r.Previous.Peer})
	}
	if r.New && !local {
		f.watchers.notify(Change{Station: m.Source})
	}
	if r.To == (neighbour.Binding{}) {
		return d
	}
	at, known := f.fdb.Lookup(r.To.MAC) // the FDB follows a MAC address that moves, but expires sooner
	if !known {
		at = r.To.Peer
	}
	if at == f.self {
		return Decision{Drop: DropLocal}
	}
	directed := f.relay(f.self, at)
	if directed.Hop == 0 {
		return d
	}
	copy(frame, r.To.MAC[:])
	return directed
}

package vswitch

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/neighbour"
)

// A Claim reports that a MAC address has used an IP address in ARP or IPv6 neighbour discovery.
type Claim struct {
	Addr netip.Addr
	// MAC is the source address of the frame, and Peer is where the frame entered the overlay.
	MAC  overlay.MAC
	Peer peer.Name
	// PreviousMAC and PreviousPeer describe the claim that this claim has replaced. They are zero if
	// the address is new or has not moved. A move need not be a fault: floating addresses move, and
	// the addresses of stopped containers are reused.
	PreviousMAC  overlay.MAC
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
//
// If a request from any peer has to be flooded, Resolve removes the leaves from the decision's Flood list
// that are known not to have the target. Leaves get only some of the requests that nobody answers.
// With [SwitchConfig.NoSnooping], all requests are flooded to all peers.
//
// A [Switch] calls Resolve for every frame. A kernel datapath calls it for broadcast ARP, for
// multicast neighbour discovery, and for any other frame that reaches user space.
func (f *Forwarder) Resolve(now time.Time, src peer.Name, frame []byte, d Decision) Decision {
	m, ok := neighbour.Parse(frame)
	local := src == f.self
	if !ok || !local && !d.Local || d.Drop == DropForeign || d.Drop == DropOwn || d.Drop == DropSourceLimit {
		return d
	}

	toLeaf := m.Target.IsValid() && f.floodsToLeaf(d)
	r := f.neighbours.Handle(now, m, src, (local || toLeaf) && !f.floodRequests.Load())
	if observe := f.observeClaims.Load(); r.Report && observe != nil {
		(*observe)(Claim{Addr: m.Claim, MAC: m.Source, Peer: src, PreviousMAC: r.Previous.MAC, PreviousPeer: r.Previous.Peer})
	}
	if r.New && !local {
		f.watchers.notify(Change{Station: m.Source})
	}

	owner := f.locate(r.To)
	if local && owner == f.self {
		return Decision{Drop: DropLocal}
	}
	if local && owner != 0 {
		if directed := f.relay(f.self, owner); directed.Hop != 0 {
			copy(frame, r.To.MAC[:])
			return directed
		}
	}

	if !toLeaf || !r.Routine {
		return d
	}
	if owner != 0 && f.Reachable(owner) {
		return f.spareLeaves(d, owner)
	}
	if f.unanswered.Allow(now, m) {
		return d
	}

	// The leaf that last had the address gets every request, because it may only have lost some of them.
	last, _ := f.neighbours.Lookup(now, m.Target)
	return f.spareLeaves(d, f.locate(last))
}

// resolveAgain returns the decision for a local request that the switch repeats. Unlike Resolve, it does not
// take the frame for a retransmission.
func (f *Forwarder) resolveAgain(now time.Time, frame []byte) Decision {
	d := f.Outbound(overlay.MAC(frame))
	m, ok := neighbour.Parse(frame)
	if !ok || !f.floodsToLeaf(d) || f.floodRequests.Load() {
		return d
	}

	target, trusted := f.neighbours.Lookup(now, m.Target)
	if owner := f.locate(target); trusted && f.Reachable(owner) {
		return f.spareLeaves(d, owner)
	}
	return d
}

// locate returns the peer at which a binding is now, or zero for the zero binding. The FDB follows a MAC
// address that moves, but its entries expire sooner than bindings.
func (f *Forwarder) locate(b neighbour.Binding) peer.Name {
	if b == (neighbour.Binding{}) {
		return 0
	}
	if at, known := f.fdb.Lookup(b.MAC); known {
		return at
	}
	return b.Peer
}

func (f *Forwarder) floodsToLeaf(d Decision) bool {
	return slices.ContainsFunc(d.Flood, f.tables.Load().Leaf)
}

// spareLeaves removes all leaves except the target's owner from the next hops of a request. No other peer
// misses the request, because a leaf has no children in any broadcast tree.
func (f *Forwarder) spareLeaves(d Decision, owner peer.Name) Decision {
	tables := f.tables.Load()
	d.Flood = slices.DeleteFunc(slices.Clone(d.Flood), func(hop peer.Name) bool {
		return hop != owner && tables.Leaf(hop)
	})

	if len(d.Flood) == 0 && !d.Local {
		d.Drop = DropNoMember
	}
	return d
}

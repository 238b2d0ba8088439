package vswitch

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/internal/link/hooks"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/detour"
	"github.com/overweave/overweave/mesh/vswitch/internal/fdb"
	"github.com/overweave/overweave/mesh/vswitch/internal/multicast"
	"github.com/overweave/overweave/mesh/vswitch/internal/neighbour"
	"github.com/overweave/overweave/mesh/vswitch/internal/session"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// DatapathOverlay is an Overlay that forwards frames in the kernel, as a [Forwarder] decides.
type DatapathOverlay interface {
	overlay.Overlay
	// Forwarder returns the Forwarder whose decisions the kernel executes. [Switch.Problem] reports an
	// error if the switch has a different Forwarder.
	Forwarder() *Forwarder
}

const (
	// MACAge is how long an FDB entry is kept after the last frame from its address.
	MACAge = fdb.MaxAge
	// MaxMACs limits the size of the FDB, so that a peer that invents addresses can neither exhaust
	// memory nor evict other peers' entries.
	//
	// The FDB is split into 256 shards by address. When a shard is full, a new address evicts the
	// least recently seen entry of the peer with the most entries. A peer evicts its own entries
	// only after they have been idle for a minute. Otherwise the new address is not learned, and
	// frames to it are flooded.
	MaxMACs = fdb.MaxEntries
)

// A Decision says where a frame goes. It depends only on the frame's addresses, the routes, the FDB
// and the multicast memberships, so an overlay may cache it until [Forwarder.Watch] reports a
// change. Decisions for frames that match [IsMembership] must not be cached.
type Decision struct {
	// Local reports whether the frame is delivered on this host.
	Local bool
	// Source is the peer at which the frame entered the overlay. It is sent with every copy.
	Source peer.Name
	// Hop is the next hop of a unicast frame, and Dst is the peer that delivers it. Both are zero
	// if the frame is not forwarded to a single peer, except that [DropRestarting] has a Dst.
	Hop, Dst peer.Name
	// Flood lists the neighbours that each get a copy to deliver and to flood onwards. The caller
	// must not modify the slice.
	Flood []peer.Name
	// Drop is the reason for dropping the frame, or DropNone.
	Drop DropReason
}

// A DropReason explains why a frame was dropped. Not every reason indicates a fault. For example, a
// frame between two containers on the same host does not belong in the overlay.
type DropReason uint8

// The reasons for dropping a frame.
const (
	DropNone        DropReason = iota // the frame is not dropped
	DropShort                         // the Ethernet header is incomplete
	DropSpanning                      // a BPDU, and no neighbour forwards BPDUs
	DropLocal                         // source and destination are both on this host
	DropForeign                       // a local frame whose source address belongs to another peer; usually an echo
	DropNoRoute                       // the destination peer is unreachable
	DropNobody                        // the frame should be flooded, but there are no neighbours
	DropNoLink                        // there is no link to the next hop
	DropNoMember                      // no neighbour leads to a group member or, for a membership report, to a router
	DropOwn                           // a frame from this peer has come back, because of a loop or forgery
	DropSourceLimit                   // the source address is new, and its peer has introduced too many addresses
	DropRestarting                    // the destination peer is restarting; a Switch holds the frame if it can
	dropLoop                          // the frame contains a packet of the overlay itself
	numDropReasons
)

var dropNames = [numDropReasons]string{
	"none", "short", "spanning_tree", "local", "foreign_source", "no_route", "no_neighbour", "no_link", "no_member", "own_source",
	"source_limit", "restarting", "through_overlay",
}

// String returns the name of the reason in status reports and metrics.
func (d DropReason) String() string { return dropNames[d] }

// A Forwarder decides where frames go and which links they take. It is safe for concurrent use.
// Decisions are lock-free unless the source address is new or has moved.
//
// An overlay that caches decisions, such as a kernel datapath, uses [Forwarder.Watch] to learn when
// they become stale.
type Forwarder struct {
	self       peer.Name
	tables     *table.Set
	detours    *detour.Planner
	fdb        *fdb.FDB
	snooper    *multicast.Snooper
	neighbours neighbour.Table    // the IP addresses that MAC addresses have claimed
	unanswered neighbour.Throttle // limits the requests to leaves for addresses without a known owner
	evicted    atomic.Pointer[map[peer.Name]netip.Addr]
	sessions   atomic.Pointer[session.Manager] // nil unless Switch.RunSessions is running
	watchers   watcherList
	filters    floodFilters
	floods     floodsplit.Table
	retained   retainedTunnels

	echoWatchers watcherList // notified when a retained tunnel changes, which affects no decision

	observeClaims atomic.Pointer[func(Claim)]
	floodRequests atomic.Bool // Resolve still learns and reports claims, but floods all requests
}

// NewForwarder returns a Forwarder for the peer self, with no routes and an empty FDB.
func NewForwarder(self peer.Name) *Forwarder {
	f := &Forwarder{self: self}
	f.tables = table.NewSet(self, func() { f.watchers.notify(Change{}) })
	f.retained.forwarder = f
	f.filters.forwarder = f
	f.detours = detour.New(f.tables)

	changed := func(m overlay.MAC) { f.watchers.notify(Change{Station: m}) }
	f.fdb = fdb.New(self, changed)
	f.snooper = multicast.New(f.tables, changed)
	return f
}

// Self returns the name of the local peer.
func (f *Forwarder) Self() peer.Name { return f.self }

// Hooks connects the Forwarder to Overweave's own kernel datapath, and to the compositions node and
// station. Other programs do not need it. Unlike the rest of the API, it returns an internal type,
// which may change in any release.
func (f *Forwarder) Hooks() hooks.Set {
	return hooks.Set{Retained: &f.retained, Floods: &f.floods, Filters: &f.filters}
}

// Change identifies the forwarding decisions that may be outdated.
type Change struct {
	// Station is the MAC address, unicast or multicast, whose decisions may have changed. If it is
	// zero, the routes, links or short IDs have changed, which may affect every decision.
	Station overlay.MAC
}

// Watch registers a function that is called after every change that affects decisions. Calls may
// come from any goroutine, may be concurrent, and must not block. A call may still be in progress
// when stop returns.
func (f *Forwarder) Watch(changed func(Change)) (stop func()) { return f.watchers.add(changed) }

// watchRoutes is like Watch, but reports only the changes that may affect every decision.
func (f *Forwarder) watchRoutes(changed func()) (stop func()) {
	return f.Watch(func(c Change) {
		if c == (Change{}) {
			changed()
		}
	})
}

// Captured learns the source address of a frame that originated on this host and decides where the
// frame goes.
func (f *Forwarder) Captured(now time.Time, dst, src overlay.MAC) Decision {
	if f.fdb.Refresh(src, f.self, now) {
		return f.Outbound(dst)
	}
	if drop := f.Admit(now, src, f.self); drop != DropNone {
		return Decision{Drop: drop}
	}
	if !f.LearnLocal(now, src) {
		return Decision{Drop: DropForeign}
	}
	return f.Outbound(dst)
}

// LearnLocal records that the address src is on this host. If the address was seen at another peer
// in the last ten seconds, the frame may be an echo. In that case LearnLocal records nothing and
// returns false, and the caller should pass the frame to [Forwarder.Defer].
func (f *Forwarder) LearnLocal(now time.Time, src overlay.MAC) bool {
	return f.fdb.LearnLocal(now, src)
}

// Admit checks the source address of a frame that entered the overlay at the given peer, before the
// address is learned. It returns [DropSourceLimit] if the address is new and the peer has
// introduced too many addresses (4,096 at once, then 100 per second), [DropOwn] for a loop probe
// from this host, and [DropNone] otherwise. Known addresses are always admitted.
//
// [Forwarder.Captured] and [Forwarder.Received] include this check. A kernel datapath calls Admit
// before it installs a flow for a remote source address.
func (f *Forwarder) Admit(now time.Time, src overlay.MAC, at peer.Name) DropReason {
	switch probe, limited := f.fdb.Admit(now, src, at); {
	case probe:
		return DropOwn
	case limited:
		return DropSourceLimit
	}
	return DropNone
}

// Defer takes a copy of a local frame that was refused because its source address was just seen at
// another peer. The [Switch] then checks the port for a loop. If there is no loop, it moves the
// address to this host about 100 ms later and sends the frame to the other peers.
//
// Defer returns false if the frame must be dropped: the port is known to be in a loop, the address
// moves too often, too many frames are waiting, or no Switch with a port is running. A Switch calls
// Defer for its own port; a kernel datapath calls it when [Forwarder.LearnLocal] returns false.
func (f *Forwarder) Defer(now time.Time, frame overlay.Frame) bool {
	return f.fdb.Defer(now, frame.Data, frame.Segments == overlay.Segments{})
}

// Outbound is like [Forwarder.Captured], but considers only the destination and learns nothing.
func (f *Forwarder) Outbound(dst overlay.MAC) Decision {
	at, known := f.fdb.Lookup(dst)
	switch {
	case !known:
		return f.flood(Decision{Source: f.self}, dst)
	case at == f.self:
		return Decision{Drop: DropLocal}
	default:
		return f.relay(f.self, at)
	}
}

// Received decides where a frame from a neighbour goes. The peers srcPeer and dstPeer come from the
// overlay header. The source address is learned only if the frame is for this peer; relays do not
// learn.
func (f *Forwarder) Received(now time.Time, srcPeer, dstPeer peer.Name, dst, src overlay.MAC) Decision {
	if dstPeer == f.self && srcPeer != f.self && !f.fdb.Refresh(src, srcPeer, now) {
		if drop := f.Admit(now, src, srcPeer); drop != DropNone {
			return Decision{Drop: drop}
		}
		f.LearnRemote(now, src, srcPeer)
	}
	return f.Inbound(srcPeer, dstPeer, dst)
}

// LearnRemote records that the address src is at another peer. The most recent frame wins. A claim
// that the address is at the local peer is ignored.
func (f *Forwarder) LearnRemote(now time.Time, src overlay.MAC, at peer.Name) {
	f.fdb.LearnRemote(now, src, at)
}

// Inbound is like [Forwarder.Received], but ignores the source address and learns nothing.
func (f *Forwarder) Inbound(srcPeer, dstPeer peer.Name, dst overlay.MAC) Decision {
	if srcPeer == f.self {
		return Decision{Drop: DropOwn}
	}
	if dstPeer != f.self {
		return f.relay(srcPeer, dstPeer)
	}
	d := Decision{Source: srcPeer, Local: true}
	if at, known := f.fdb.Lookup(dst); known && at == f.self {
		return d
	}
	return f.flood(d, dst)
}

// relay returns the decision for a unicast frame from the peer src to the peer dst.
func (f *Forwarder) relay(src, dst peer.Name) Decision {
	tables := f.tables.Load()
	switch hop, ok := tables.NextHop(src, dst); {
	case ok:
		return Decision{Source: src, Hop: hop, Dst: dst}
	case src == f.self && tables.Table(dst).Waiting:
		return Decision{Dst: dst, Drop: DropRestarting}
	}
	return Decision{Drop: DropNoRoute}
}

// spanningTree is the destination address of BPDUs.
var spanningTree = overlay.MAC{0x01, 0x80, 0xc2, 0x00, 0x00, 0x00}

// flood adds the next hops of a frame that has no single destination.
func (f *Forwarder) flood(d Decision, dst overlay.MAC) Decision {
	if dst == spanningTree {
		d.Flood = f.tables.Load().FloodBPDU(d.Source)
	} else {
		d.Flood = f.snooper.Flood(d.Source, dst)
	}
	switch {
	case len(d.Flood) > 0 || d.Local:
	case dst == spanningTree:
		d = Decision{Drop: DropSpanning}
	case len(f.Routes().Flood(d.Source)) > 0:
		d.Drop = DropNoMember
	default:
		d.Drop = DropNobody
	}
	return d
}

// CapturedFrame is like [Forwarder.Captured], but takes a whole frame and also learns multicast
// memberships from it. Membership reports are sent only to routers and to peers that do not
// announce their groups, because a member that hears a report may suppress its own (RFC 4541,
// section 2.1.1).
func (f *Forwarder) CapturedFrame(now time.Time, frame []byte) Decision {
	if len(frame) < overlay.HeaderLen {
		return Decision{Drop: DropShort}
	}
	dst, src := overlay.MAC(frame[0:6]), overlay.MAC(frame[6:12])
	d := f.Captured(now, dst, src)
	if dst.IsGroup() && d.Drop != DropForeign && d.Drop != DropSourceLimit && f.snooper.Snoop(now, frame, true) {
		return f.report(f.self, false)
	}
	return d
}

// ReceivedFrame is like [Forwarder.Received], but takes a whole frame. It delivers membership
// reports locally only if this host has a multicast router.
func (f *Forwarder) ReceivedFrame(now time.Time, srcPeer, dstPeer peer.Name, frame []byte) Decision {
	if len(frame) < overlay.HeaderLen {
		return Decision{Drop: DropShort}
	}
	dst, src := overlay.MAC(frame[0:6]), overlay.MAC(frame[6:12])
	d := f.Received(now, srcPeer, dstPeer, dst, src)
	if dst.IsGroup() && d.Drop == DropNone && dstPeer == f.self && f.snooper.Snoop(now, frame, false) {
		return f.report(srcPeer, f.snooper.HasRouter(now))
	}
	return d
}

// report returns the decision for a membership report.
func (f *Forwarder) report(src peer.Name, local bool) Decision {
	d := Decision{Source: src, Local: local, Flood: f.snooper.FloodReport(src)}
	if len(d.Flood) == 0 && !local {
		d.Drop = DropNoMember
	}
	return d
}

// Station looks up a MAC address in the FDB, and returns the peer at which it was last seen.
func (f *Forwarder) Station(m overlay.MAC) (at peer.Name, known bool) { return f.fdb.Lookup(m) }

// Expire removes the FDB entries that have been idle for longer than [MACAge]. It keeps up to 4,096 idle
// entries that a kernel datapath needs to forward frames on its own, so that a quiet connection can resume
// while a daemon is down. These are the entries of a sparse mesh, and of peers that have only a retained tunnel.
func (f *Forwarder) Expire(now time.Time) {
	tables := f.tables.Load()
	f.fdb.Expire(now, func(at peer.Name) bool {
		t := tables.Table(at)
		if t.Best == nil && f.hasRetained(at) {
			return true
		}
		return tables.Sparse() && (at == f.self || t.Best != nil && !t.Relayed() && t.Best.Handle.InKernel())
	})
	f.neighbours.Expire(now)
}

// ForgetPeer removes the FDB entries of a peer that has left. If the peer returns, it receives all
// multicast groups until it announces its memberships again. Its FDB entries stay for as long as
// it is expected to return (see [Forwarder.Expect]), a kernel datapath retains a tunnel to it, or a
// session has a direct path to it.
func (f *Forwarder) ForgetPeer(name peer.Name) {
	f.snooper.ForgetPeer(name)
	if tables := f.tables.Load(); !tables.Expects(name) && !f.hasRetained(name) && !tables.Table(name).Detached() {
		f.fdb.ForgetPeer(name)
	}
	f.neighbours.ForgetPeer(name)
}

// A MACEntry is an FDB entry. It records the peer at which an address was last seen.
type MACEntry struct {
	MAC      overlay.MAC `json:"mac"`
	Peer     peer.Name   `json:"peer"`
	LastSeen time.Time   `json:"last_seen"`
}

// MACs returns the FDB entries, sorted by address.
func (f *Forwarder) MACs() (list []MACEntry) {
	f.fdb.Each(func(m overlay.MAC, at peer.Name, seen time.Time) { list = append(list, MACEntry{m, at, seen}) })
	slices.SortFunc(list, func(a, b MACEntry) int { return slices.Compare(a.MAC[:], b.MAC[:]) })
	return list
}

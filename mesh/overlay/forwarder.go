package overlay

import (
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Decision is where one frame goes. It depends only on the addresses of the frame, the routes, the FDB, and the memberships
// of groups, so an overlay may cache it until one of these changes. Decisions for frames of [IsMembership] must not be cached.
type Decision struct {
	// Local says that the frame goes to the stations of this host.
	Local bool
	// Source is the peer at which the frame entered the overlay. It is sent with every copy.
	Source peer.Name
	// Hop is the neighbour to which the frame goes for delivery at Dst; zero if it is not forwarded to a single peer.
	Hop, Dst peer.Name
	// Flood lists the neighbours that get a copy each, to deliver and to flood further. It must not be changed.
	Flood []peer.Name
	// Drop is why the frame is dropped; DropNone if it is not.
	Drop DropReason
}

// DropReason is why a frame is dropped. Not all reasons are faults: a frame between two stations of one host does not belong
// in the overlay.
type DropReason uint8

const (
	DropNone        DropReason = iota
	DropShort                  // no Ethernet header
	DropSpanning               // bridge protocol frame
	DropLocal                  // both stations are on this host
	DropForeign                // captured here, but its source station is known at another peer
	DropNoRoute                // the destination peer is unreachable
	DropNobody                 // to be flooded, but there is no neighbour to flood to
	DropNoLink                 // there is no link to the next hop
	DropNoMember               // to a group without a member behind any neighbour; or a membership report without a router behind any
	DropOwn                    // received from a neighbour, with this peer as its source: a loop, or forged
	DropSourceLimit            // the source address is new, and its peer has introduced too many addresses
	numDropReasons
)

var dropNames = [numDropReasons]string{
	"none", "short", "spanning_tree", "local", "foreign_source", "no_route", "no_neighbour", "no_link", "no_member", "own_source",
	"source_limit",
}

// String returns the name of the reason in status reports and metrics.
func (d DropReason) String() string { return dropNames[d] }

// Forwarder decides where frames go, and over which links. It is safe for concurrent use. Decisions take no lock, except to
// record a station that is new or has moved.
//
// An overlay that caches decisions, such as a datapath in the kernel, is told by [Forwarder.Watch] when they are outdated.
type Forwarder struct {
	self     peer.Name
	view     atomic.Pointer[view]
	macs     macTable
	links    linkTable
	watchers watchers
	snooper  snooper
	mobility mobility
	limits   learnLimits
}

// NewForwarder returns a Forwarder for the peer self, with no routes and no stations.
func NewForwarder(self peer.Name) *Forwarder {
	f := &Forwarder{self: self}
	f.mobility.init()
	f.snooper.due = make(chan struct{}, 1)
	f.view.Store(newView(newSelector(self, noRoutes{}, nil), nil, map[MAC][]peer.Name{}))
	f.macs.changed = func(m MAC) { f.watchers.tell(Change{Station: m}) }
	return f
}

type noRoutes struct{}

func (noRoutes) NextHop(peer.Name) (peer.Name, bool)             { return 0, false }
func (noRoutes) Flood(peer.Name) []peer.Name                     { return nil }
func (noRoutes) FloodHop(peer.Name, peer.Name) (peer.Name, bool) { return 0, false }
func (noRoutes) Peers() []peer.Name                              { return nil }
func (noRoutes) ShortID(peer.Name) (peer.ShortID, bool)          { return 0, false }
func (noRoutes) Named(peer.ShortID) (peer.Name, bool)            { return 0, false }

// Self returns the peer for which it decides.
func (f *Forwarder) Self() peer.Name { return f.self }

// Routes returns the routes in use.
func (f *Forwarder) Routes() Routes { return f.view.Load().routes }

// SetRoutes replaces the routes.
func (f *Forwarder) SetRoutes(r Routes) {
	f.snooper.mu.Lock()
	f.view.Store(f.view.Load().withRoutes(r))
	f.snooper.mu.Unlock()
	f.watchers.tell(Change{})
}

// Watch has changed called after each change that decisions depend on, until stop is called; a call may still be running
// then. Calls come from any goroutine, also concurrently, and must not block.
func (f *Forwarder) Watch(changed func(Change)) (stop func()) { return f.watchers.add(changed) }

// Link returns the link to a neighbour for frames that entered the overlay at src and leave it at dst; nil if there is none.
func (f *Forwarder) Link(hop, src, dst peer.Name) Link {
	b := f.links.Get(hop)
	if b == nil {
		return nil
	}
	if m := b.pick(src, dst); m != nil {
		return m.link
	}
	return nil
}

// SetsUpDatapath reports whether frames to a neighbour go over another overlay only while the link of a datapath is set up, which is
// preferred.
func (f *Forwarder) SetsUpDatapath(hop peer.Name) bool {
	b := f.links.Get(hop)
	return b != nil && b.setsUpDatapath()
}

// Captured decides about a frame that a station of this host has sent, and records where the station is.
func (f *Forwarder) Captured(now time.Time, dst, src MAC) Decision {
	if f.macs.refresh(src, f.self, now) {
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

// LearnLocal records that a station of this host has sent a frame. It returns false, and records nothing, if the station was
// seen at another peer in the last ten seconds: then the frame may be our own, coming back.
func (f *Forwarder) LearnLocal(now time.Time, src MAC) bool {
	return !f.mobility.probeReturned(now, src) && f.macs.learn(src, f.self, now, false)
}

// Outbound decides about a frame of a station of this host by its destination only.
func (f *Forwarder) Outbound(dst MAC) Decision {
	at, known := f.macs.lookup(dst)
	switch {
	case !known:
		return f.flood(Decision{Source: f.self}, dst)
	case at == f.self:
		return Decision{Drop: DropLocal}
	default:
		return f.relay(f.self, at)
	}
}

// Received decides about a frame that was received from a neighbour, with the peers that this has given. It records where the
// source station is if the frame is for this peer; relays learn nothing.
func (f *Forwarder) Received(now time.Time, srcPeer, dstPeer peer.Name, dst, src MAC) Decision {
	if dstPeer == f.self && srcPeer != f.self && !f.macs.refresh(src, srcPeer, now) {
		if drop := f.Admit(now, src, srcPeer); drop != DropNone {
			return Decision{Drop: drop}
		}
		f.LearnRemote(now, src, srcPeer)
	}
	return f.Inbound(srcPeer, dstPeer, dst)
}

// LearnRemote notes that a station has sent a frame that entered the overlay at another peer. The latest frame counts. Frames that
// are said to come from this peer are ignored.
func (f *Forwarder) LearnRemote(now time.Time, src MAC, at peer.Name) {
	if at != f.self {
		f.macs.learn(src, at, now, true)
	}
}

// Inbound decides about a frame that was received from a neighbour, without its source station.
func (f *Forwarder) Inbound(srcPeer, dstPeer peer.Name, dst MAC) Decision {
	if srcPeer == f.self {
		return Decision{Drop: DropOwn}
	}
	if dstPeer != f.self {
		return f.relay(srcPeer, dstPeer)
	}
	d := Decision{Source: srcPeer, Local: true}
	if at, known := f.macs.lookup(dst); known && at == f.self {
		return d
	}
	return f.flood(d, dst)
}

func (f *Forwarder) flood(d Decision, dst MAC) Decision {
	if dst == spanningTree {
		return f.floodBPDU(d)
	}
	v := f.view.Load()
	d.Flood = v.flood(d.Source, dst)
	if len(d.Flood) > 0 || d.Local {
		return d
	}
	d.Drop = DropNobody
	if len(v.routes.Flood(d.Source)) > 0 {
		d.Drop = DropNoMember
	}
	return d
}

// Station returns the peer at which a station was last seen.
func (f *Forwarder) Station(m MAC) (at peer.Name, known bool) { return f.macs.lookup(m) }

// Expire removes stations that were last seen more than MACAge before now.
func (f *Forwarder) Expire(now time.Time) {
	f.limits.expire(now)
	f.macs.removeIf(func(st *station) bool { return st.silence(now) > MACAge })
}

// ForgetPeer removes the stations of a peer that has left. If it returns, it gets the frames of all groups until it announces its own.
func (f *Forwarder) ForgetPeer(name peer.Name) {
	f.forget(name)
	f.macs.removeIf(func(st *station) bool { return st.peer == name })
}

// MACs lists the known stations in order of their addresses.
func (f *Forwarder) MACs() []MACEntry { return f.macs.list() }

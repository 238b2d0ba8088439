package overlay

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// This file declares the optional interfaces, which the switch finds by type assertion. An
// assertion fails silently if a signature changes, so every implementation has a compile-time check.

// PortedOverlay is an Overlay with a port that other peers derive from the TCP port of the mesh.
type PortedOverlay interface {
	Overlay
	// MeshPort returns the TCP port on which the mesh must listen, or 0 if any port will do.
	MeshPort() uint16
}

// LoopingOverlay is an Overlay that recognizes its own packets inside frames. They appear there if the
// host routes a peer's underlay address into the overlay network. The switch drops such frames, which
// would otherwise be encapsulated again and again.
type LoopingOverlay interface {
	Overlay
	// Loops reports whether a frame contains one of the overlay's own packets. It is called for every
	// frame, so it must be fast. It must not retain the frame.
	Loops(frame []byte) bool
}

// GuardedOverlay is an Overlay with a tunnel port that accepts unauthenticated frames unless the program
// has set up a guard, such as an IPsec policy or a firewall rule, that drops them.
type GuardedOverlay interface {
	Overlay
	// Unguarded returns an error if the guard is missing. See vswitch.Switch.CheckEncryption.
	Unguarded() error
}

// FallbackOverlay is an Overlay whose links implement [FallbackLink].
type FallbackOverlay interface {
	Overlay
	// IsFallback does nothing. It only distinguishes this interface from Overlay.
	IsFallback()
}

// Pacing is implemented by a [Link] or a [SessionOverlay] that can limit the rate at which it sends.
type Pacing interface {
	// Paced reports whether a limit is in force. The switch then keeps frames out of kernel tunnels,
	// which would bypass the limit.
	Paced() bool
}

// SegmentedLink is a Link that supports GSO frames. The switch segments such frames for any other
// link.
type SegmentedLink interface {
	Link
	// TakesSegments reports whether Send accepts GSO frames now.
	TakesSegments() bool
}

// ProbedLink is a Link that detects the failure of its path within a few round trips. It stays on hold
// for as long as the path is down, and also reports Healthy when it has moved to other addresses.
// Fast failover needs such links. None of these methods may block.
type ProbedLink interface {
	Link
	// Probe asks for proof that the link works now. The link reports Healthy when the remote peer
	// answers, even if it was not on hold, and OnHold if there is no answer.
	Probe()
	// KeepBusy makes the link probe as if it had just sent a frame. A link whose probes do not depend
	// on its traffic does nothing.
	KeepBusy()
	// Quality returns what the probes have measured, so that the switch can compare the path with
	// relays. A link that measures nothing returns the zero value. Quality may be called with any
	// lock held, even from within [Params.IdleInterval].
	Quality() Quality
	// Survey makes the link probe quickly until the given time, to learn its loss rate sooner. A link
	// that measures nothing does nothing.
	Survey(until time.Time)
}

// DatapathLink is a Link of a kernel datapath that makes the same forwarding decisions as the
// switch. Local frames reach the remote peer without passing through the switch, and appear on the
// Port only if other links need them too. The switch therefore does not send flooded local frames
// over a DatapathLink. It does send local unicast frames, which appear on the Port only if another
// link was carrying them a moment ago. Package fastdp has the switch send flooded frames in that
// case too.
type DatapathLink interface {
	Link
	// Carries reports whether the link can carry frames that entered the overlay at src and leave it at
	// dst. If it cannot, they take the next link in order of preference. Carries is called for each
	// forwarding decision, not for each frame.
	Carries(src, dst peer.Name) bool
	// UnicastOnly reports whether the kernel forwards only unicast frames. If so, the switch does
	// send flooded local frames over the link. The result is constant.
	UnicastOnly() bool
	// VerifiesEncryption reports whether the link sets [LinkStatus.Encrypted] only after it has seen
	// the kernel encrypt its probes. The switch then accepts the link without the check that
	// [Params.Key] describes, so the link itself must pass no frame before the kernel has the key.
	VerifiesEncryption() bool
	// SetReceiveOnly tells the link that it will not be given frames, because they would bypass a
	// rate limit; see [Pacing]. It is called before Confirm.
	SetReceiveOnly()
	// Wake makes the link call [Params.IdleInterval] again soon. It must take no lock.
	Wake()
}

// RekeyedLink is a Link that can replace its keys without losing frames.
type RekeyedLink interface {
	Link
	// Rekey is called at both ends when the mesh connection has changed to a new key, which happens only
	// between peers that both support it. The link should replace its keys with keys that depend on a
	// fresh secret, and send that secret with Params.SendControl. Rekey does not block.
	Rekey()
}

// FallbackLink is a Link of last resort, such as a link of package mesh/overlay/tcp. It carries frames
// only while no other link of its connection works and no relay is known to work, and it does not keep a
// connection open by itself. It requires [Params.FastFailover].
type FallbackLink interface {
	Link
	// SetActive takes the link out of standby, or returns it there. Links start on standby, where they
	// receive but send no frames and report nothing. Each time a link becomes active, it probes its path
	// and reports Established or Healthy once the remote peer has answered. SetActive does not block.
	SetActive(active bool)
}

// SegmentedPort is a Port that supports GSO frames, which saves segmentation.
type SegmentedPort interface {
	Port
	// ReadFrames is like Read, but may return GSO frames. It uses the Data of each element of
	// frames as a buffer, and sets its length and Segments. It may return before it has read all
	// available frames.
	//
	// A frame may fill the whole capacity of its buffer, whatever the buffer's length, so a caller can
	// pass the same frames again. Buffers that are cut from one allocation must have limited capacities,
	// as in slab[i:j:j].
	ReadFrames(frames []Frame) (int, error)
	// WriteFrames is like Write, but accepts GSO frames, whose Data it may modify.
	WriteFrames(frames []Frame) error
}

// QueuedPort is a SegmentedPort with several queues, so that several CPUs can handle local frames.
type QueuedPort interface {
	SegmentedPort
	// Queues is the number of queues, at least one. It is constant. The frames of one flow are in one queue, in order.
	Queues() int
	// ReadQueue is ReadFrames for one of the queues, which are numbered from 0. Each must be read by one goroutine.
	ReadQueue(queue int, frames []Frame) (int, error)
}

// LendingPort is a SegmentedPort that lends its own buffers to the switch, which saves a copy of each frame.
type LendingPort interface {
	SegmentedPort
	// BorrowFrames is like ReadFrames, but returns frames in the port's memory, which are valid until the
	// next call for the same queue. The queue is 0 unless the port is a [QueuedPort].
	//
	// The switch passes its port as self. If self is not the receiver, BorrowFrames must return
	// [errors.ErrUnsupported], and the switch then uses ReadFrames. That way, a type that embeds the port
	// in order to override ReadFrames is not bypassed.
	BorrowFrames(self Port, queue int) ([]Frame, error)
}

// FairPort is a SegmentedPort that passes the frames from the host through a fair queue.
type FairPort interface {
	SegmentedPort
	// QueueStatus returns the queue's counters, for the switch's status.
	QueueStatus() QueueStatus
}

// RequeuingPort is a Port whose queue in the kernel can outlive the process, so that a restart
// loses no frames.
type RequeuingPort interface {
	Port
	// Requeue puts frames that were read from the port back into its queue, for the next process to
	// read. It is called after Close.
	Requeue(frames [][]byte) error
}

// MeasuredRoutes are Routes along shortest paths whose lengths are known. They allow the switch to
// route around a failed link at once, without waiting for new routes.
type MeasuredRoutes interface {
	Routes
	// Distance returns the number of links on a shortest path between two peers; ok is false if there
	// is no path. A [FallbackLink] counts as more links than any path without such a link has. Distance
	// is called for every relayed frame, so results should be cached by from.
	Distance(from, to peer.Name) (links int, ok bool)
}

// MeshRoutes are Routes that also describe the members of the mesh, as the routes of a mesh.Router
// do. With other routes, the switch assumes a full mesh without leaves, and notices failures and
// restarts only through its links.
type MeshRoutes interface {
	Routes
	// Sparse reports whether the mesh is too large for a connection between every pair of peers.
	Sparse() bool
	// HasLeaves reports whether any peer is a leaf.
	HasLeaves() bool
	// PeerState returns the state of a peer, which may be the local peer. It returns the zero value
	// for an unknown peer.
	PeerState(name peer.Name) PeerState
}

// PeerState is what the mesh knows about a peer, apart from the routes to it.
type PeerState struct {
	// Alive is true if the failure detector believes that the peer is running.
	Alive bool
	// Dead is true if the peer has left, or its watchers have declared it dead. A peer that is
	// neither alive nor dead is cut off by the failure of other peers.
	Dead bool

	// OnDemand is true if the peer can take part in a sparse mesh, where traffic opens the paths.
	OnDemand bool
	// Leaf is true if the peer has a slow or metered link.
	Leaf bool

	// Stopping is true if the instance of the peer to which the routes lead has announced its stop.
	Stopping bool
	// Returned is true if a stopping peer has connected again as a new instance.
	Returned bool
}

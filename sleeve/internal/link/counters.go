package link

import (
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
)

// counters counts the traffic and the drops of a link. It is safe for concurrent use.
type counters struct {
	sentFrames, sentBytes         atomic.Uint64
	receivedFrames, receivedBytes atomic.Uint64
	Drops                         drops
	queued                        fq.Counters // congestion signals for received frames
}

// ReceivedFrames returns the number of frames received so far.
func (c *counters) ReceivedFrames() uint64 { return c.receivedFrames.Load() }

// CarriedBytes returns the bytes of all frames that were sent or received so far.
func (c *counters) CarriedBytes() uint64 { return c.sentBytes.Load() + c.receivedBytes.Load() }

func (c *counters) fillStatus(st *overlay.LinkStatus) {
	st.Sent = overlay.Counter{Frames: c.sentFrames.Load(), Bytes: c.sentBytes.Load()}
	st.Received = overlay.Counter{Frames: c.receivedFrames.Load(), Bytes: c.receivedBytes.Load()}
	st.Drops, st.Queue = c.Drops.report(), c.queued.Status()
}

// A reason says why a link dropped a frame or a datagram.
type reason uint8

// The reasons for drops. A dropped datagram counts once, however many frames it has.
const (
	DropClosed        reason = iota // frame sent before Confirm or after Close
	DropNoAddress                   // frame sent before the peer's address is known
	DropTooBig                      // frame does not fit into a datagram, or must not be fragmented
	dropTooBigReplied               // like DropTooBig, but the sender got an ICMP error
	DropMalformed                   // inconsistent headers prevent fragmentation or segmentation
	dropPathTooSmall                // datagram longer than the kernel's path MTU
	dropSocket                      // datagram refused by the socket
	DropNotAuthentic                // datagram that fails authentication
	DropReplayed                    // datagram received before
	DropTruncated                   // datagram that ends within a record; the records before it are used
	DropShort                       // frame without an Ethernet header
	dropInvalidPeer                 // frame with an invalid source or destination peer
	DropMisdirected                 // control frame that is not addressed from the peer to this host
	DropTooManyHops                 // frame that was relayed too often
	DropUnknownKind                 // datagram of an unknown kind
	DropCongested                   // datagram marked CE whose inner packet does not support ECN
	DropBeforeHello                 // datagram received before the keys are known
	numReasons
)

// reasonNames are the keys of the drops in a link's status.
var reasonNames = [numReasons]string{
	"closed", "no_address", "too_big", "too_big_answered", "malformed", "path_too_small", "socket", "not_authentic",
	"replayed", "truncated", "short", "nobody", "misdirected_control", "too_many_hops",
	"unknown_kind", "congested", "before_hello",
}

// drops counts by reason.
type drops [numReasons]atomic.Uint64

// Add counts n drops.
func (d *drops) Add(r reason, n int) { d[r].Add(uint64(n)) }

// report returns the counts that are not zero.
func (d *drops) report() map[string]uint64 {
	out := map[string]uint64{}
	for r := range d {
		if n := d[r].Load(); n > 0 {
			out[reasonNames[r]] = n
		}
	}
	return out
}

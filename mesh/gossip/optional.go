package gossip

import (
	"context"

	"github.com/overweave/overweave/mesh/peer"
)

// JoinReceiver is an optional interface that a [Receiver] implements to be notified of new members.
// Every [Bus] must support it.
type JoinReceiver interface {
	Receiver

	// OnPeerJoined is called after another peer has joined the mesh and is visible to [Bus.Member].
	// When the local peer joins, it is called for each existing member. The peer's UID and nickname
	// may not be known yet. If a peer restarts before OnPeerGone has been called for it,
	// OnPeerJoined is not called again.
	OnPeerJoined(name peer.Name)
}

// SizedBus is an optional interface for a [Bus] that knows how many peers to expect before it has
// connected to them.
//
// Without it, a peer that has not joined yet appears to be a cluster of one. Package ipam then
// requires the size in its own configuration. Unless the bus implements [SyncBus], [Map.WaitSync] and
// [State.WaitSync] return before any data has arrived, and Flush fails with [ErrUnreachable]. A type
// that wraps a Bus must forward ExpectedPeers, because embedding the Bus interface hides the method.
type SizedBus interface {
	Bus

	// ExpectedPeers returns the number of configured peers, plus one for the local peer. Like
	// Members, it never blocks and never calls a Receiver.
	ExpectedPeers() int
}

// SyncBus is an optional interface for a [Bus] that needs time to learn who its members are. The
// WaitSync and Flush methods of [Map] and [State] wait for it. Without it, they assume that Members
// is already complete.
type SyncBus interface {
	Bus

	// WaitSync blocks until Members lists the peers that were in the mesh when the local peer joined
	// it. It returns an error if ctx is done first or if the bus has stopped.
	WaitSync(ctx context.Context) error
}

// LeaveReceiver is an optional interface that a [Receiver] implements if it needs more than one
// round of gossip to hand its state over to other peers. A [Map] implements it. On a bus that does
// not call OnLeave, call [Map.Flush] before you shut down.
type LeaveReceiver interface {
	Receiver

	// OnLeave is called when the local peer leaves the mesh on purpose. It blocks until other peers
	// have the state, and returns an error if ctx is done first. The bus continues to call the other
	// methods meanwhile, from another goroutine. Afterwards it discards the channel's queued unicasts.
	OnLeave(ctx context.Context) error
}

// MaxDigest is the length in bytes of the longest digest. A bus treats a longer digest as empty.
const MaxDigest = 256 << 10

// DigestData is an optional interface for the result of [Receiver.State]. It lets a bus send only the
// parts of a large state that a neighbour lacks, and nothing if the two states are equal. Neighbours
// without support for digests still receive the complete state.
//
// On such a channel, the bus may also compare digests instead of sending a large update that the neighbours
// probably have. The state must therefore include any data before it is passed to [Sender.Gossip] or
// returned from [Receiver.OnGossip]. A mesh.Router also sends such a channel's messages only towards the peers
// that are known to have joined it, because a new peer finds the earlier data in the state.
//
// Like the methods of Data, both methods may be called concurrently and at any time.
type DigestData interface {
	Data

	// Digest summarizes the state. Two states must have the same digest exactly if merging them would
	// change neither state. While the digest is empty, the complete state is sent and requested.
	Digest() []byte

	// Diff returns at least those parts of the state that a peer with the given digest lacks, or nil
	// if it lacks nothing. The result is delivered to that peer's OnGossip. The digest is untrusted,
	// and is never empty. If Diff fails, the bus counts the fault and sends the complete state.
	Diff(digest []byte) (Data, error)
}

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

// ConnectingBus is an optional interface for a [Bus] that knows why it has not reached its peers. If
// an allocation times out because too few peers are present, package ipam adds that reason to its error.
type ConnectingBus interface {
	Bus

	// WaitPeers blocks until n other peers are members. If ctx is done first, or was done already, it
	// returns an error that names the unreachable hosts and says why the connections have failed.
	WaitPeers(ctx context.Context, n int) error
}

// RestartBus is an optional interface for a [Bus] that can tell a peer whose program has stopped from a
// peer that has fallen silent. An allocator that releases its ranges then does not pass them to a stopping
// peer, and a standby gateway of package ipam/network allows the active gateway time to restart.
type RestartBus interface {
	Bus

	// Restarting reports whether a peer has recently announced its stop or closed its connection. Such
	// a peer may still be a member, and may be about to return. Restarting may block briefly.
	Restarting(name peer.Name) bool
}

// SubscriberSender is an optional interface for a [Sender] whose bus knows which peers have joined the
// channel. Without it, every member counts as a subscriber. The first peer of a channel then waits in
// [Map.WaitSync] for a second peer, and a call of package rpc to a peer without the service waits for
// its timeout.
type SubscriberSender interface {
	Sender

	// Subscribers returns the other peers that have probably joined the channel. It does not block.
	Subscribers() []peer.Name

	// MayHaveJoined reports false if a peer is known to lack the channel. It may block for two seconds
	// to ask that peer.
	MayHaveJoined(ctx context.Context, name peer.Name) bool

	// NobodyJoined reports whether the bus has other members, and all of them but except are known to
	// lack the channel. It may block for a few seconds to ask them.
	NobodyJoined(ctx context.Context, except []peer.Name) bool
}

// TargetSender is an optional interface for a [Sender] whose bus knows of peers that cannot be asked for
// the channel's data. [Map.WaitSync] waits for such peers, and [Map.WaitSyncReachable] does not. Without
// it, peers that start together may synchronize with each other while the peer that has the data is down.
type TargetSender interface {
	Sender

	// MissingTargets returns an error that names the configured or remembered peers that are not members,
	// and that may have the channel. It returns nil if there are no such peers. It may block briefly.
	MissingTargets() error

	// LegacyPeers returns the members that are known to run Weave Net, which has no [Map].
	LegacyPeers() []peer.Name
}

// QueuedSender is an optional interface for a [Sender] whose bus queues messages. Without it, a component
// that closes may lose its last messages, the messages that a [Topic] loses are not counted, and
// components do not notice that the bus has stopped, so their calls wait until they time out.
type QueuedSender interface {
	Sender

	// Drain waits up to two seconds until the queued messages have been sent.
	Drain()

	// Stopped returns a channel that is closed when the bus has stopped, and will send nothing more.
	Stopped() <-chan struct{}

	// Cause returns why the bus has stopped, or nil if it has no reason to give. It is called only after the
	// channel of Stopped has been closed, and does not block.
	Cause() error

	// CountDropped adds n messages that the application will never get to the status of the bus.
	CountDropped(n uint64)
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

// DeferrableData is an optional interface for [Data] that may know that it is not urgent. A mesh.Router
// sends such data to a leaf (see [Member]) in batches, up to 15 seconds late, and all other data at once.
// A bus may ignore this interface.
type DeferrableData interface {
	Data

	// CanWait reports whether a peer is safe without the data for a while. That is not the case if the
	// data revokes, removes or restricts anything, or if a peer is waiting for a response to it. CanWait
	// is called concurrently, and must be fast.
	CanWait() bool
}

// CanWait reports whether data is a [DeferrableData] that can wait. A bus calls it before it sends to a leaf.
func CanWait(data Data) bool {
	deferrable, ok := data.(DeferrableData)
	return ok && deferrable.CanWait()
}

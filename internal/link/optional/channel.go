package optional

import (
	"context"
	"errors"
	"io"

	"github.com/overweave/overweave/mesh/peer"
)

// ChannelSender is the gossip.Sender of a bus that knows which peers have joined each channel.
type ChannelSender interface {
	// Subscribers returns the other peers that have probably joined the channel. It does not block.
	Subscribers() []peer.Name
	// MayHaveJoined reports false if a peer is known to lack the channel. It may block for two seconds to
	// ask that peer.
	MayHaveJoined(ctx context.Context, name peer.Name) bool
	// NobodyJoined reports whether the bus has other members, and all of them but except are known to lack
	// the channel. It may block for a few seconds to ask them.
	NobodyJoined(ctx context.Context, except []peer.Name) bool
	// MissingTargets returns an error that names the configured or remembered peers that are not members, and
	// that may have the channel. It returns nil if there are no such peers.
	MissingTargets() error
	// LegacyPeers returns the members that are known to run Weave Net, which has no gossip.Map.
	LegacyPeers() []peer.Name
	// CountDropped adds messages that the application will never get to the status of the bus.
	CountDropped(n uint64)
	// Drain waits up to two seconds until the queued messages have been sent.
	Drain()
	// Stopped returns a channel that is closed when the bus has stopped.
	Stopped() <-chan struct{}
}

// DeferrableData is gossip.Data that may know that it is not urgent. The mesh sends such data to a leaf in
// batches, up to 15 seconds late. It sends all other data at once.
type DeferrableData interface {
	// CanWait reports whether a peer is safe without the data for a while. That is not the case if the data
	// revokes, removes or restricts anything, or if a peer is waiting for a response to it. CanWait is
	// called concurrently, and must be fast.
	CanWait() bool
}

// Sender stands for gossip.Sender, whose package imports this package.
type Sender interface {
	Unicast(ctx context.Context, to peer.Name, msg []byte) error
}

// LeaveChannel closes a sender. It returns errors.ErrUnsupported if the bus cannot leave channels.
func LeaveChannel(sender Sender) error {
	closer, ok := sender.(io.Closer)
	if !ok {
		return errors.ErrUnsupported
	}
	return closer.Close()
}

// DrainAndLeave is like LeaveChannel, but first sends the queued messages if the bus can wait for that.
func DrainAndLeave(sender Sender) error {
	if channel, ok := sender.(ChannelSender); ok {
		channel.Drain()
	}
	return LeaveChannel(sender)
}

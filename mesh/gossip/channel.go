package gossip

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/overweave/overweave/mesh/peer"
)

// LeaveChannel closes a sender, which discards its queued messages; see [Sender]. It returns
// [errors.ErrUnsupported] if the bus cannot leave channels.
func LeaveChannel(sender Sender) error {
	closer, ok := sender.(io.Closer)
	if !ok {
		return errors.ErrUnsupported
	}
	return closer.Close()
}

// DrainAndLeave is like [LeaveChannel], but first waits for the queued messages of a [QueuedSender].
func DrainAndLeave(sender Sender) error {
	if queued, ok := sender.(QueuedSender); ok {
		queued.Drain()
	}
	return LeaveChannel(sender)
}

// leaveNamed is like LeaveChannel, but its error names the channel.
func leaveNamed(sender Sender, channel string) error {
	if err := LeaveChannel(sender); err != nil {
		return fmt.Errorf("gossip: leave channel %s: %w", channel, err)
	}
	return nil
}

// A fullChannel has the optional methods of a Sender.
type fullChannel struct {
	SubscriberSender
	TargetSender
	QueuedSender
}

// channelOf returns the optional methods of a sender, with defaults for the methods that it lacks.
func channelOf(bus Bus, sender Sender) fullChannel {
	plain := &plainSender{sender, bus}
	c := fullChannel{plain, plain, plain}

	if s, ok := sender.(SubscriberSender); ok {
		c.SubscriberSender = s
	}
	if s, ok := sender.(TargetSender); ok {
		c.TargetSender = s
	}
	if s, ok := sender.(QueuedSender); ok {
		c.QueuedSender = s
	}
	return c
}

// A plainSender belongs to a channel that any member of its bus may have joined.
type plainSender struct {
	Sender
	bus Bus
}

func (s plainSender) Subscribers() (names []peer.Name) {
	self := s.bus.Self().Name
	for _, m := range s.bus.Members() {
		if m.Name != self {
			names = append(names, m.Name)
		}
	}
	return names
}

func (plainSender) MayHaveJoined(context.Context, peer.Name) bool  { return true }
func (plainSender) NobodyJoined(context.Context, []peer.Name) bool { return false }
func (plainSender) MissingTargets() error                          { return nil }
func (plainSender) LegacyPeers() []peer.Name                       { return nil }
func (plainSender) CountDropped(uint64)                            {}
func (plainSender) Cause() error                                   { return nil }
func (plainSender) Drain()                                         {}
func (plainSender) Stopped() <-chan struct{}                       { return nil }

package gossip

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/internal/link/optional"
	"github.com/overweave/overweave/mesh/peer"
)

// routineField lets Map and State embed an [optional.Routine] without exporting it.
type routineField = optional.Routine

// leaveChannel closes a channel's sender. The error wraps errors.ErrUnsupported if the bus cannot leave channels.
func leaveChannel(sender Sender, channel string) error {
	if err := optional.LeaveChannel(sender); err != nil {
		return fmt.Errorf("gossip: leave channel %s: %w", channel, err)
	}
	return nil
}

// channelOf returns the optional methods of a sender, or defaults if the bus lacks them.
func channelOf(bus Bus, sender Sender) optional.ChannelSender {
	if channel, ok := sender.(optional.ChannelSender); ok {
		return channel
	}
	return plainChannel{bus}
}

// A plainChannel is a channel that any member of its bus may have joined.
type plainChannel struct{ bus Bus }

func (c plainChannel) Subscribers() (names []peer.Name) {
	self := c.bus.Self().Name
	for _, m := range c.bus.Members() {
		if m.Name != self {
			names = append(names, m.Name)
		}
	}
	return names
}

func (plainChannel) MayHaveJoined(context.Context, peer.Name) bool  { return true }
func (plainChannel) NobodyJoined(context.Context, []peer.Name) bool { return false }
func (plainChannel) MissingTargets() error                          { return nil }
func (plainChannel) LegacyPeers() []peer.Name                       { return nil }
func (plainChannel) CountDropped(uint64)                            {}
func (plainChannel) Drain()                                         {}
func (plainChannel) Stopped() <-chan struct{}                       { return nil }

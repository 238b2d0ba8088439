// Package simdelay lets a simulation slow down the inside of a router, where delaying packets has no effect.
package simdelay

import "time"

// A Network is a simulated mesh.Network that can also delay single gossip channels.
type Network interface {
	// ChannelDelay returns how long the pending messages of a channel wait for their receiver, as they
	// do in a busy application. For the channel "topology", it returns how long the routes lag behind
	// the connections, as they do in a large mesh.
	ChannelDelay(channel string) time.Duration
}

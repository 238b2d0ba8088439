// Package rpc sends requests between the daemons of a mesh. Requests are unicast gossip messages,
// so they reach every peer, relayed if necessary. In an encrypted mesh, only peers that know the
// password can send them.
//
// Each peer runs a [Service] that dispatches requests by method name. Request and response bodies
// are JSON. A peer that lacks the channel, such as a Weave Net peer, never responds; see
// [ErrNoAnswer].
//
// This package adds the daemon's channel name and error explanations to the SDK's package mesh/rpc,
// which other programs should use directly.
package rpc

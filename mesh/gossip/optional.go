package gossip

import "github.com/overweave/overweave/mesh/peer"

// JoinReceiver is an optional interface that a [Receiver] implements to be notified of new members.
type JoinReceiver interface {
	Receiver

	// OnPeerJoined is called after a peer has joined the mesh and is visible to [Bus.Member]. The
	// peer's UID and nickname may not be known yet. If a peer restarts before OnPeerGone has been
	// called for it, OnPeerJoined is not called again.
	OnPeerJoined(name peer.Name)
}

// SizedBus is an optional interface for a [Bus] that knows how many peers to expect before it has
// connected to them. Package ipam uses it to decide how many peers must agree on the initial
// address ring.
type SizedBus interface {
	Bus

	// ExpectedPeers returns the number of configured peers, plus one for the local peer. Like
	// Members, it never blocks and never calls a Receiver.
	ExpectedPeers() int
}

package presence

import "github.com/overweave/overweave/mesh/peer"

// A Source tells how present the peers are. A [Tracker] is a Source. Accept the interface in your own
// code, so that its tests can pass a fake.
//
// A Source must be safe for concurrent use. Its methods are called with the reader's locks held, so they
// must not block or call the reader.
type Source interface {
	// Of returns the presence of any peer. The local peer is always Present.
	Of(peer.Name) Presence
	// Changed returns a channel that is closed when the state of any peer changes. Call it before you
	// read the states, so that you cannot miss a change. The channel may be nil if no state ever changes.
	Changed() <-chan struct{}
}

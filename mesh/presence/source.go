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

// A Provider is a gossip bus that knows how present its peers are, as a mesh.Router does. Packages ipam,
// ipam/network and dns take their presence from such a bus. On any other bus, a peer counts as Present
// until it leaves the bus. To supply presence in a test or in your own transport, see [NewTracker].
//
// A type that embeds gossip.Bus hides the method, so those packages also look for it on the sender that
// Join returns. The senders of a mesh.Router have it. A wrapper must therefore forward Presence only if it
// wraps the senders too.
type Provider interface {
	// Presence returns the same Tracker in every call. It does not block.
	Presence() *Tracker
}

package dataplane

import (
	"context"
	"log/slog"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A Carrier is a way to carry frames between hosts, together with its settings. The SDK has [Sleeve] for user
// space, and Carrier in package fastdp/tunnels for the kernel. Implement it to add an overlay of your own.
type Carrier interface {
	// Encrypts reports whether the links use [overlay.Params.Key]. In a mesh with a password, a carrier
	// that does not encrypt serves only trusted subnets.
	Encrypts() bool
	// Open builds the carrier's engine for one peer. It may open sockets, but starts no goroutines.
	Open(Setup) (Engine, error)
}

// Setup is what a [Carrier] needs to know about the data plane that it joins.
type Setup struct {
	Peer      overlay.Local
	Host      Host               // nil for a relay
	Forwarder *vswitch.Forwarder // the decisions of the switch, for a carrier that forwards frames by itself
	Log       *slog.Logger       // never nil
}

// An Engine is an opened [Carrier], such as a *sleeve.Overlay.
type Engine interface {
	// Overlays returns the protocols that the engine speaks, in order of preference. The list is empty if the
	// carrier cannot work on this host.
	Overlays() []overlay.Overlay
	// Run serves the overlays until ctx is done, releases what Open has acquired, and returns nil. An earlier
	// return stops the router. Run is called once. If the start has failed, ctx is done already.
	Run(ctx context.Context) error
}

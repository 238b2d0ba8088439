package overlay

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/peer"
)

// Local holds the facts about the local peer on which all parts of its data plane must agree. Get it from
// mesh.Router.Local.
type Local struct {
	// Name is the name of the peer.
	Name peer.Name
	// Listen is the address and TCP port of the mesh, from which other peers derive the ports of the overlays.
	// It is zero if the mesh does not listen.
	Listen netip.AddrPort
	// Encrypted says that the mesh has a password.
	Encrypted bool
	// Open says that the mesh admits peers without a password.
	Open bool
	// Trusted lists the networks in which frames need no encryption.
	Trusted []netip.Prefix
	// Stored says that the peer keeps its identity and its neighbours across a restart.
	Stored bool
	// InMemory says that the mesh runs on a simulated network, which real sockets cannot reach.
	InMemory bool
}

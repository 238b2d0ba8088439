package retain

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Endpoints are the outer addresses of a tunnel, and its UDP port in both directions.
type Endpoints struct {
	Local, Remote netip.Addr
	Port          uint16
}

// A Key identifies a record by the fields that the kernel stores, because the peer of an adopted tunnel is unknown at first.
// A tunnel to a relay has a record for each peer behind it.
type Key struct {
	Endpoints
	To peer.ShortID // of the peer at which the frames leave the overlay, or Nobody
}

// Nobody is the short ID in the key of an adopted tunnel that has carried no frames.
const Nobody = peer.MaxShortID + 1

// A Tunnel is a way on which the kernel sends frames to one peer.
type Tunnel struct {
	Key
	Peer peer.Name // zero if the tunnel was adopted, and its peer has not returned yet
	Via  peer.Name // the relay at the other end, or zero

	// Echo is the peer's echo address, or zero if the two hosts exchange no echo frames. Those frames
	// carry From as this host's short ID.
	Echo overlay.MAC
	From peer.ShortID
}

// A Link is a tunnel that the mesh provides now: it has an established link to its peer, or is the best path.
// A receive-only Link without endpoints stands for a peer whose frames may arrive through any tunnel.
type Link struct {
	Tunnel
	RTT         time.Duration
	Silent      bool // the peer's daemon has stopped answering probes
	MayEcho     bool // Echo may be zero only because the peer's announcement is late
	ReceiveOnly bool // the kernel never sends through the tunnel
}

// A Remnant is a tunnel that a previous run has left in the kernel. It has no names.
type Remnant struct {
	Tunnel
	Sends bool // otherwise the kernel only accepts frames from it
}

// A Route describes the best path to a peer.
type Route struct {
	Works        bool
	Tunnel       Key  // zero if the path is not a kernel tunnel
	Direct       bool // the path has no relay
	SetsUpTunnel bool // a tunnel is being set up, and is going to replace the path
}

// Mesh is the present state of the mesh.
type Mesh interface {
	Links() []Link
	Route(peer.Name) Route
	Sparse() bool
	Named(peer.ShortID) (peer.Name, bool)

	// Evicted returns the peers that the operator has removed, with their addresses if these are known.
	Evicted() map[peer.Name]netip.Addr
}

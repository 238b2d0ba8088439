// Package optional names the optional methods by which Overweave's own mesh, switch and overlays
// cooperate. They are not part of the public API, because no other implementation needs them. The
// optional methods for other implementations are declared in package mesh/overlay.
//
// Callers find these methods by type assertion, which fails silently if a signature changes. Every
// implementation therefore has a compile-time check.
package optional

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/mesh/peer"
)

// SparseRoutes are the overlay.Routes of a mesh that can become sparse.
type SparseRoutes interface {
	// Sparse reports whether the mesh is too large for a connection between every pair of peers.
	Sparse() bool
	// OnDemand reports whether a peer can take part in a sparse mesh, where traffic opens the paths.
	OnDemand(peer.Name) bool
	// Alive reports whether the failure detector believes that a peer is running.
	Alive(peer.Name) bool
}

// WatchedRoutes are the overlay.Routes of a mesh that tells a failed peer from a peer behind a failed relay.
type WatchedRoutes interface {
	// Dead reports whether the watchers of a peer have declared it dead, or the peer has left.
	Dead(peer.Name) bool
}

// LeafRoutes are the overlay.Routes of a mesh that can have leaves.
type LeafRoutes interface {
	// Leaf reports whether a peer, which may be the local peer, has a slow or metered link.
	Leaf(peer.Name) bool
	// HasLeaves reports whether any peer is a leaf.
	HasLeaves() bool
}

// RestartRoutes are the overlay.Routes of a mesh whose peers announce their restarts.
type RestartRoutes interface {
	// Stopping reports whether the instance of a peer to which the routes lead has announced its stop.
	Stopping(peer.Name) bool
	// Returned reports whether a stopping peer has connected again as a new instance.
	Returned(peer.Name) bool
}

// RequeuingPort is an overlay.Port whose queue in the kernel can outlive the process.
type RequeuingPort interface {
	// Requeue puts frames that were read from the port back into its queue, for the next process to
	// read. It is called after Close.
	Requeue(frames [][]byte) error
}

// BusyLink is an overlay.Link that probes its path more often while it carries frames.
type BusyLink interface {
	// KeepBusy makes the link probe as if it had just sent a frame. It does not block.
	KeepBusy()
}

// MeasuredLink is an overlay.Link whose probes measure its path. Its methods do not block.
type MeasuredLink interface {
	// Quality returns the measurements so far. It may be called with any lock held.
	Quality() liveness.Quality
	// Survey makes the link probe quickly until the given time.
	Survey(until time.Time)
}

// TunnelCompanion is an overlay.SessionLink whose peer may also be reached by a kernel datapath.
type TunnelCompanion interface {
	// Reaches reports whether the peer has answered a probe at an address. The session's kernel tunnel
	// starts only after that.
	Reaches(netip.AddrPort) bool
	// SetBypassed tells the link whether the kernel sends relayed frames to the peer without passing
	// them through the switch, where the link could not see them.
	SetBypassed(bool)
}

// KeepaliveConn is a net.Conn that probes its peer while it is idle.
type KeepaliveConn interface {
	// DisableKeepalive stops the probes. A sparse mesh cannot afford them for every session.
	DisableKeepalive()
}

// Pacing is an overlay.Link or an overlay.SessionOverlay that can limit the rate at which it sends.
type Pacing interface {
	// Paced reports whether it does so. The switch then keeps frames out of kernel tunnels, which would bypass the limit.
	Paced() bool
}

// KernelLink is an overlay.DatapathLink.
type KernelLink interface {
	// SetReceiveOnly tells the link that it will not be given frames. It is called before Confirm.
	SetReceiveOnly()
	// Wake makes the link call Params.IdleInterval again soon. It takes no lock.
	Wake()
}

// VerifiesEncryption reports whether an overlay.Link is a [KernelLink]. With a key, such a link passes no frame
// before the kernel has that key, but calls itself encrypted only after it has seen the kernel encrypt its probes.
func VerifiesEncryption(link any) bool {
	_, ok := link.(KernelLink)
	return ok
}

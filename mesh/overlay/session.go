package overlay

import "net/netip"

// SessionOverlay is an Overlay that supports sessions. A session is a link between two peers whose frames
// need a relay. It encrypts the frames from end to end, and looks for a direct path through NAT.
type SessionOverlay interface {
	Overlay
	// PrepareSession is like Prepare, but creates the local end of a session.
	PrepareSession(p SessionParams) (SessionLink, error)
}

// SessionParams describes a session to an overlay. A session has no TCP connection, so Local and
// RemoteAddr are zero, and control messages travel through the mesh.
type SessionParams struct {
	Params
	// AllowDirect is true if both peers allow the link to look for a direct path.
	AllowDirect bool
	// Relay sends envelopes through other peers to [SessionLink.Unwrap] at the other end. An envelope is
	// a frame with opaque content. Relay overwrites its first HeaderLen bytes and its other fields, and
	// does not retain it. Envelopes may be lost, duplicated and reordered.
	Relay func(envelopes []Frame)
}

// SessionLink is one end of a session. It reports Healthy whenever it moves to another path. The Remote
// address in its status is valid only while that path is direct; otherwise Reason says why it is not.
type SessionLink interface {
	Link
	// Unwrap receives the frames that the other end has passed to [SessionParams.Relay]. They are
	// untrusted, and must not be retained. Unwrap may be called concurrently, and after Close.
	Unwrap(envelopes []Frame)
}

// TunnelCompanion is a SessionLink whose peer may also be reached through a kernel tunnel. A session
// gets such a tunnel only if its link implements this interface.
type TunnelCompanion interface {
	SessionLink
	// Reaches reports whether the peer has answered a probe at an address. The session's kernel tunnel
	// starts only after that.
	Reaches(addr netip.AddrPort) bool
	// SetBypassed tells the link whether the kernel sends relayed frames to the peer without passing
	// them through the switch, where the link could not see them.
	SetBypassed(bypassed bool)
}

// Package retained connects the tunnels that outlive their links to the tables of paths.
//
// A host's kernel keeps forwarding while its daemon is away, so a kernel datapath keeps its tunnels after
// their links have closed. The datapath describes each such tunnel by an [Entry]. The table of its peer
// compares the entry with the other paths, and the datapath executes the resulting [Use].
//
// A retained tunnel carries only the frames that the kernel forwards, so it is never a table's best path.
package retained

import (
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// An Entry describes a tunnel to the table of the peer that its frames are for.
type Entry struct {
	// State is [paths.Up] while the peer's kernel returns echo frames, and [paths.Down] if it does not.
	// It is [paths.Late] while there is no verdict: the link is in use, the first echo is in flight, or
	// the tunnel is blind.
	State paths.State

	Blind  bool // no echo frame can test the tunnel
	Frozen bool // echo frames return, but the peer's daemon answers no probes on the open link

	Relayed bool      // the tunnel leads to a relay, and is blind
	Via     peer.Name // that relay; zero if it is not known yet
}

// A Use tells a kernel datapath what to do with the frames that have been taking a tunnel. Higher values
// make more use of it.
type Use uint8

const (
	Never   Use = iota // forget the tunnel
	Standby            // send the frames on the best path, but remember the tunnel
	Both               // like Stay, but also send copies on the best path if that is possible
	Stay               // leave the frames in the tunnel, but do not move any back to it
	Only               // move the frames back if necessary, because no other path works
)

func (u Use) String() string { return [...]string{"never", "standby", "both", "stay", "only"}[u] }

// A Route summarizes the best path to a peer.
type Route struct {
	Works bool
	Via   peer.Name // the first relay, or zero
	// SetsUpTunnel is true if a tunnel to the peer or to Via is being set up, and is going to replace the path.
	SetsUpTunnel bool
}

// A Source holds the entries of a datapath. It must be safe for concurrent use, and must not block.
type Source interface {
	// Entry returns the entry of a peer. If there are several entries, it returns the most promising.
	Entry(peer.Name) (e Entry, ok bool)
}

// Tables are the tables of paths of a vswitch.Forwarder. No method sends a probe, and only Receive may block.
type Tables interface {
	Source

	// Attach sets the source of the entries. The Forwarder keeps the MAC addresses of a peer that has an entry.
	Attach(Source)
	// Release reports that a peer has lost its last entry.
	Release(peer.Name)
	// Changed reports that some entries may have changed. It calls the watchers of the evidence for
	// presence, and does not disturb the Forwarder's other watchers, which revalidate flows.
	Changed()
	// Receive passes a frame for a local address to the switch. It has come through a tunnel without a link.
	Receive(*overlay.Frame)

	Route(peer.Name) Route
	Choose(peer.Name, Entry) Use
}

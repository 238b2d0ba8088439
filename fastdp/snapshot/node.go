package snapshot

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Workloads counts the workloads of a host, and the calls of node.Node.Attach since its start. Package mesh/metrics
// turns it into samples.
type Workloads struct {
	// Each workload is counted in one state.
	Attaching int // Attach is creating the interface, or is waiting for an address or a hook
	Ready     int
	NotReady  int
	Unhealthy int
	Unplugged int // the interface is gone or its container has exited, and the addresses are still reserved

	Attaches       uint64        // calls that succeeded, including repeated requests
	AttachFailures uint64        // calls that returned an error, including invalid and canceled requests
	AttachTime     time.Duration // the total duration of the calls that succeeded
	// AttachBuckets is a cumulative histogram of the durations of successful calls, as in
	// Prometheus. Each bucket's Count is the number of calls that took at most Seconds. Calls that
	// were slower than the last bucket are counted only in Attaches.
	AttachBuckets []struct {
		Seconds float64 `metric:"label=le"`
		Count   uint64
	}
}

// PeerPresence says whether another host is still there, as this host sees it.
type PeerPresence struct {
	Peer     peer.Name `json:"peer"`
	Nickname string    `json:"nickname,omitempty"`
	Leaf     bool      `json:"leaf,omitempty"` // the peer is a leaf, or was a leaf when it was last seen

	State PeerState `json:"state"`
	// Since is when the peer entered the state. It is zero if that was before the node started.
	Since time.Time `json:"since,omitzero"`

	// Owns lists what the peer has in the cluster: "addresses" for address ranges, "routes" if it is a
	// gateway, "backends" of services, and movable "workloads".
	Owns []string `json:"owns,omitempty"`
	// Expected reports that the cluster is degraded while the peer is not present. It is false for a peer
	// that is gone, and for a leaf without routes and backends.
	Expected bool `json:"expected"`
}

// A PeerState is the word that users see for a peer's presence, in reports and in metrics. Later versions
// may add words.
type PeerState string

// The values of [PeerPresence.State].
const (
	PeerPresent     PeerState = "present"     // the peer is in the mesh, and a path to it is not known to have failed
	PeerDetached    PeerState = "detached"    // no connection of the mesh leads to the peer, but it answers on a direct path
	PeerForwarding  PeerState = "forwarding"  // the peer's daemon does not answer, but its kernel still forwards frames
	PeerUnreachable PeerState = "unreachable" // nothing answers
	PeerAway        PeerState = "away"        // nothing answers, and the peer is a leaf
	PeerGone        PeerState = "gone"        // the peer has left the mesh, and was removed, forgotten or revoked
)

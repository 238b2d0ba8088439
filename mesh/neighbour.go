package mesh

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/plumtree"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// A neighbour is the router's state for one connection.
type neighbour struct {
	*transport.Conn
	target   dial.Target // zero for an inbound connection
	replaces uint64      // UID of the stalled connection that this outbound connection supersedes, or 0

	// These fields are set after the handshake and never change.
	predecessor  peer.UID        // an earlier instance of the peer that is gone, or has to go
	freeShortID  *peer.ShortID   // set if the neighbour knows another peer with the local short ID
	auth         *auth.Session   // nil if the connection is unencrypted
	trusted      bool            // the remote address is in a trusted subnet
	timeout      time.Duration   // the neighbour's failure timeout; zero if it does not want to be watched
	backup       bool            // the connection uses a backup uplink of this host
	public       bool            // this end has dialled a public address, and would prefer a private address
	leaf         bool            // the neighbour is a leaf
	cutOff       bool            // the end that dialled had lost most of the mesh
	fastFailover bool            // both ends have a data plane and the extensions, which include stop notices
	tree         *plumtree.Link  // carries topology updates
	bundle       *vswitch.Bundle // carries frames; nil if either end has no data plane

	watched    bool         // the neighbour sends us heartbeats; belongs to the reader
	busyAt     atomic.Int64 // when markBusy last told the failure detector, as the time since Started
	encrypting atomic.Bool  // an encrypted connection is being dialled to replace this one
	shed       atomic.Bool  // either end has sent a goodbye because of its connection limit

	// replacement is closed when the handshake of a connection that supersedes this connection has ended.
	replacement atomic.Pointer[chan struct{}]

	// These fields belong to the loop.
	established  bool  // the data plane has had a working link
	failure      error // why all paths to the peer are down; nil unless an outage has been detected
	loss         linkLoss
	overTCP      bool               // despite failure, frames pass over the connection itself
	leftTCP      time.Time          // when overTCP last became false
	standby      bool               // the local peer is a leaf, and uses another connection
	rerouted     bool               // the local peer is a leaf, and its source address for this neighbour has changed
	serving      bool               // either end is a leaf, and this connection is its uplink
	stalled      bool               // the neighbour has not answered a ping in time
	listedSilent bool               // the result of silent when the routes were last told
	stopWatch    context.CancelFunc // ends the examination that the last health report started
}

func (n *neighbour) name() peer.Name { return n.Session.Remote.Name }

// Congestion returns how long packets to the neighbour wait in queues, if that is long enough to matter for
// gossip. The data plane's probes show the queues that frames have filled.
func (n *neighbour) Congestion() time.Duration {
	if n.bundle == nil {
		return 0
	}
	if delay := n.bundle.QueueDelay(); delay >= transport.MinCongestion {
		return delay
	}
	return 0
}

// supersedes reports whether either end opened the connection in order to replace old.
func (n *neighbour) supersedes(old *neighbour) bool {
	uid := max(n.replaces, n.Session.Remote.Replaces)
	return uid != 0 && uid == old.Session.ConnUID
}

// encryptsFrames reports whether the data plane must encrypt: there is a password, and at least one
// end does not trust the other's address.
func (n *neighbour) encryptsFrames() bool {
	return n.Session.Key != nil && !(n.trusted && n.Session.Remote.Trusted)
}

// sendControl sends a control message of the data plane. Later messages depend on it, so a full queue
// ends the connection.
func (n *neighbour) sendControl(tag byte, payload []byte) error {
	err := n.Out.Send(append([]byte{tag}, payload...))
	if err != nil && !errors.Is(err, reason.ErrClosing) {
		n.Fail(err)
	}
	return err
}

// listedAsFallback reports whether the local entry offers the connection for routes over TCP. It still does
// just after the direct path has recovered, so that the route lasts until both ends have announced that.
func (n *neighbour) listedAsFallback() bool {
	lingers := n.failure == nil && time.Since(n.leftTCP) < fallbackLinger
	return !n.standby && (n.overTCP || lingers)
}

// dialInfo describes the connection to the dial planner.
func (n *neighbour) dialInfo() dial.Conn {
	return dial.Conn{
		Name: n.name(), UID: n.Session.Remote.UID, Addr: n.Remote, Outbound: n.Outbound, Port: n.Session.Remote.Port,
		Target: n.target.Key, Direct: n.target.Direct, Published: n.target.Publisher != 0 && n.replaces == 0,
		Details: n.Session.Remote.Details, AcceptsProbes: n.Session.Remote.Delta, Nickname: n.Session.Remote.Nickname,
	}
}

// A view is an immutable snapshot of routes and neighbours, for use outside the loop.
type view struct {
	graph      *topology.Graph
	neighbours map[peer.Name]*neighbour
}

// gossipTargets returns the neighbours to gossip with, leaving out except and leaves. With Weave Net's fan-out, every
// update would cross every connection of a sparse mesh twice. A large mesh therefore uses its eager links,
// which reach all peers, and one random neighbour in case they do not.
func (v *view) gossipTargets(except peer.Name) []peer.Name {
	names := v.graph.GossipTargets(except, rand.IntN)
	if len(names) == 0 || len(v.graph.Entries()) < topology.LargeMesh {
		return names
	}
	var chosen []peer.Name
	random := names[rand.IntN(len(names))]
	for name, n := range v.neighbours {
		eager := name != except && n.tree.Eager() && !n.leaf
		if name == random || eager || (!n.Delta && slices.Contains(names, name)) {
			chosen = append(chosen, name)
		}
	}
	return chosen
}

// nextHop returns the neighbour to which unicasts for a peer are sent, or nil if there is no route.
func (v *view) nextHop(to peer.Name) *neighbour {
	hop, ok := v.graph.GossipHop(to)
	if !ok {
		return nil
	}
	return v.neighbours[hop]
}

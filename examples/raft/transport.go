package main

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// The services that each replica offers on the mesh.
const (
	raftService = "raft"
	httpService = "http"
)

// peerName returns the name of a replica in the mesh, which does not depend on where the replica runs.
func peerName(id raft.ServerID) peer.Name { return peer.FromString(string(id)) }

// raftAddress returns the address that Raft stores for a replica.
func raftAddress(id raft.ServerID) raft.ServerAddress {
	addr := mesh.StreamAddr{Peer: peerName(id), Service: raftService}
	return raft.ServerAddress(addr.String())
}

// streamLayer implements [raft.StreamLayer] with the streams of a mesh.
type streamLayer struct {
	net.Listener
	router *mesh.Router
}

func (s streamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return s.router.DialContext(ctx, "mesh", string(to))
}

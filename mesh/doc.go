// Package mesh connects programs into a peer-to-peer gossip network. Each peer keeps TCP connections
// to some of the other peers and relays messages, so every peer can reach every other peer without a
// central server. The protocol is compatible with Weave Net 2.8, and both kinds of peers can be part
// of the same mesh.
//
// This program starts two peers, and lists the members of their mesh with their metadata:
//
//	package main
//
//	import (
//		"context"
//		"crypto/rand"
//		"fmt"
//		"net/netip"
//
//		"github.com/overweave/overweave/mesh"
//	)
//
//	func main() {
//		ctx, password := context.Background(), []byte(rand.Text())
//		db := must(mesh.New(mesh.Config{Name: 1, Meta: "role=db", Password: password, Listen: netip.MustParseAddrPort("127.0.0.1:7000")}))
//		web := must(mesh.New(mesh.Config{Name: 2, Meta: "role=web", Password: password, Targets: []string{"127.0.0.1:7000"}}))
//		go db.Run(ctx)
//		go web.Run(ctx)
//		must(0, web.WaitSync(ctx))
//		for _, p := range web.Peers() {
//			fmt.Println(p.Name, p.Meta)
//		}
//	}
//
//	func must[T any](v T, err error) T {
//		if err != nil {
//			panic(err)
//		}
//		return v
//	}
//
// It prints:
//
//	00:00:00:00:00:01 role=db
//	00:00:00:00:00:02 role=web
//
// # Getting started
//
// A [Router] is one peer, and a program usually runs only one. Give it a unique name, the password of
// the mesh and the address of any existing peer, and it discovers the rest:
//
//	mesh.Config{
//		Name:     peer.Random(),
//		Listen:   netip.MustParseAddrPort("[::]:6783"),
//		Password: password, // random, such as from crypto/rand.Text, and the same on all peers
//		Targets:  []string{"10.0.0.1"},
//	}
//
// A target is a host with an optional port, a DNS name that lists the replicas, an SRV name such as
// "_mesh._tcp.example.com", or a load balancer's name or address. Most programs need only these calls:
//
//   - [New] and [Router.Run] start a peer, and [Router.WaitSync] waits until it has joined the mesh.
//   - [Router.Peers] tells which peers are alive, and [Router.WatchPeers] reports the changes.
//   - [Router.Listen] and [Router.DialContext] connect to one peer.
//   - [gossip.NewMap] shares data, and [gossip.OpenTopic] sends messages to many peers.
//   - [Router.Leave] delivers pending writes to other peers, and then stops the peer.
//   - [Router.Status] reports connections, routes and problems.
//
// The similar calls are for special cases:
//
//   - [Router.Connect] changes the targets of a running router. [Router.JoinPeers] adds targets, and waits
//     for the result of each.
//   - [Router.WaitPeers] waits for a minimum number of peers, such as a quorum.
//   - [Router.Dial] takes a peer and a service instead of an address. Package rpc makes small calls
//     without a stream.
//   - [Router.Join], its unicasts, [Router.Members] and [Router.WatchMembers] are for authors of gossip
//     protocols.
//
// If you know hashicorp/memberlist, read [the table of equivalent calls].
//
// # Terms
//
//   - A target is an address that a router dials. A neighbour is a peer to which it has a direct
//     connection.
//   - The topology is the graph of all peers and their connections. Every peer has a copy.
//   - Frames are Ethernet frames, which the optional data plane carries; see [DataPlane].
//
// # Passwords
//
// Peers prove to each other that they know the password, with a handshake that resists offline guessing.
// Weave Net peers lack that handshake, and are refused unless [Config.MinSecurity] admits them. A mesh
// without a password needs [Config.Plaintext].
//
// [Router.SetPasswords] changes the passwords while the mesh is running.
// Package mesh/keyring does so for all peers at once, and revokes peers.
// Config.Admit lets the program refuse a peer that knows the password.
//
// # Membership
//
// [Router.Peers] lists the live peers with their addresses and metadata, and [Router.WatchPeers]
// reports when they join, change, leave or fail:
//
//	for e := range r.WatchPeers(ctx) {
//		log.Println(e.Kind, e.Peer.Name, e.Peer.Meta, e.Reason)
//	}
//
// A frozen peer is reported within five seconds; see Config.FailureTimeout. Call [Router.SetMeta] to
// change the local metadata, and [Router.Leave] to stop without being reported as failed.
//
// A host may keep forwarding frames after it has left the mesh. [Router.Presence] tells which hosts do.
//
// # Sharing data
//
// Components exchange messages on named channels, which they can join and leave at any time. Messages
// travel only towards the peers that have joined. A [gossip.Map] replicates keys and values to those
// peers, a [gossip.Topic] delivers messages to them, and a [gossip.State] replicates one value:
//
//	tags, err := gossip.NewState(r, "tags", gossip.Set{}, gossip.DecodeSet, nil)
//
// For unicasts or a protocol of your own, implement [gossip.Receiver] and call [Router.Join]. Packages
// ipam and dns work this way, and accept a Router as their [gossip.Bus].
//
// To carry Ethernet frames as well, call Attach in package mesh/dataplane. The router then sets up overlay
// links for each connection, keeps the switch's routes up to date, and runs the data plane.
//
// # Streams
//
// A stream is a [net.Conn] between any two peers, via other peers if necessary. To run net/http, gRPC or
// Raft on the mesh, give the server a listener from [Router.Listen], and give the client
// [Router.DialContext] and an address from [StreamAddr.Host]:
//
//	client := &http.Client{Transport: &http.Transport{DialContext: r.DialContext}}
//	addr := mesh.StreamAddr{Peer: server, Service: "web"}
//	response, err := client.Get("http://" + addr.Host() + "/")
//
// # Guarantees
//
//   - Gossip reaches every connected peer on its channel. Individual messages may be lost, duplicated or
//     reordered, and a periodic exchange of the full state repairs the damage.
//   - Unicasts have flow control: a sender blocks instead of overrunning a slow receiver, and gets an
//     error after 30 seconds without progress. They can still be lost when a route fails, or if the
//     destination runs Weave Net.
//   - A receiver that fails, panics or blocks affects only its own channel. Each channel has its own
//     goroutines and bounded queues, and connections never wait for it.
//   - A connection is closed if the other end sends a malformed message, or if it neither sends nor
//     accepts data for a minute. An idle connection without a data plane is tested less often.
//   - All input is limited. For example, a message may have 10 MiB and a mesh 16,384 peers. A flood of
//     connections does not lock out known peers.
//   - A running peer is not displaced by a copy with the same name, such as a cloned virtual machine.
//     The copy is refused instead; see [Router.WaitDuplicate].
//
// Peers trust each other. Anyone who knows the password, or anyone who can connect to a plaintext
// mesh, can read and forge gossip.
//
// # Testing
//
// Package meshtest simulates a network in memory, with partitions and packet loss.
//
// The wire protocol, its extensions and the differences from Weave Net are documented in
// [the mesh protocol].
//
// [the table of equivalent calls]: https://github.com/overweave/overweave/blob/main/docs/guides/memberlist.md
// [the mesh protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-mesh.md
package mesh

// Package sleeve carries Ethernet frames between peers over UDP, in user space. It needs no kernel
// modules and no privileges, and it works through NAT and via relays. It interoperates with Weave
// Net 2.8.
//
// This program uses package [github.com/overweave/overweave/sleeve/station], which adds addresses,
// names and a TCP/IP stack to sleeve, to serve the current directory on an encrypted network of two
// peers:
//
//	package main
//
//	import (
//		"context"
//		"crypto/rand"
//		"fmt"
//		"net/http"
//
//		"github.com/overweave/overweave/sleeve/station"
//	)
//
//	func main() {
//		c := station.Config{Hostname: "files", Listen: "127.0.0.1:7000", Password: rand.Text()}
//		server := must(station.Join(context.Background(), c))
//		defer server.Close()
//		go http.Serve(must(server.Listen("tcp", ":80")), http.FileServer(http.Dir(".")))
//
//		c = station.Config{Peers: []string{c.Listen}, Listen: "127.0.0.1:0", Password: c.Password}
//		client := must(station.Join(context.Background(), c))
//		defer client.Close()
//		fmt.Println(must(client.HTTPClient().Head("http://files/")).Status)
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
//	200 OK
//
// # Usage
//
// Use this package directly to carry your own frames. [Listen] opens the UDP socket, [New] creates an
// [Overlay] on it, and [Overlay.Run] receives datagrams.
//
// For an encrypted link between two programs, call [Overlay.Connect] at both ends of a TCP connection,
// as the example does. It derives a new key from a password for each link.
//
// For a network of many peers, list dataplane.Sleeve among the carriers of package mesh/dataplane. The mesh
// then creates the links and their keys. The UDP port number equals the TCP port number on which the mesh
// listens, because a peer sends its datagrams to the port that it dialled.
//
// The socket serves two overlays. Overweave peers use "sleeve2", which carries GSO frames whole, so
// that TCP streams between containers keep their segmentation offload. The older "sleeve" is used
// with Weave Net 2.8, and as a fallback with peers that lack fast failover. The manual specifies the
// [sleeve2 format] and the [sleeve format].
//
// Package sleeve/port connects a switch to the host, and package sleeve/sleevetest replaces the
// socket in tests.
//
// # Guarantees
//
//   - Frames may be lost, and long IP packets may arrive in fragments. The frames of a flow stay in
//     order unless the network reorders datagrams.
//   - With a session key, datagrams are encrypted, authenticated and protected against replay.
//     Between "sleeve2" peers, unicast frames are encrypted from end to end. Relays can read all
//     other frames. A session key must never serve two connections; see [overlay.Params.Key].
//   - "sleeve2" peers without a connection to each other look for a direct path through NAT; see
//     [overlay.SessionOverlay] and [NAT traversal].
//   - Without a session key, any host that can see the traffic can forge it. With "sleeve", an
//     attacker needs only the names of two peers.
//   - Neither a received datagram nor a socket error ends a link.
//   - A busy "sleeve2" link detects a failed path in about half a second, and recovers by itself.
//     It takes 10 seconds if the peer lacks fast failover. A "sleeve" link fails after 60 seconds
//     without a heartbeat.
//   - A link follows changes of the peer's address and of the path MTU, and can move to another
//     uplink; see [Config.Uplinks]. Senders of oversized packets receive ICMP errors.
//   - Sending and receiving do not allocate per frame.
//
// # CPU use
//
// Frames are encrypted by the goroutine that calls Send. Usually that is the switch, which has one
// goroutine for each queue of its port. The socket has one receive queue per CPU, up to 8. To keep
// flows in order, all datagrams from a peer arrive in the same queue and are decrypted by its
// reader. A single link therefore receives only as fast as one CPU can decrypt, while several links
// use several CPUs.
//
// [sleeve2 format]: https://github.com/overweave/overweave/blob/main/docs/protocol/sleeve2.md
// [sleeve format]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-sleeve.md
// [NAT traversal]: https://github.com/overweave/overweave/blob/main/docs/design/nat.md
package sleeve

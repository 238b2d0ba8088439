// Package v1 implements the UDP overlay of Weave Net 2.8, described in
// docs/protocol/weavenet-sleeve.md. Section numbers in this package's comments refer to that page.
//
// An outgoing frame enters at Link.Send. treat selects its channel or drops it, and a packer packs
// it into a datagram for the socket. At the other end, a Receiver unpacks the frame and passes it
// to the mesh. Channel N is the channel whose datagrams may be fragmented.
//
// # Differences from Weave Net 2.8
//
// The datagrams are compatible, but links behave differently:
//
//   - The frames of one call of Send are packed immediately. There is no queue.
//   - The first heartbeats are repeated after 25, 50, 100, 200 and 400 ms, and then every 500 ms.
//   - A socket error drops one datagram, and does not close the link.
//   - The path MTU is read from the kernel. Weave Net provokes an error with a frame of 60000 bytes
//     instead.
//   - The current MTU is verified every minute. The link searches for a larger MTU when the kernel
//     reports a larger value, and repeats that search every 10 minutes.
//   - TCP segments that arrive separately are coalesced into GSO frames before they are delivered
//     to local containers.
//   - The link ignores a repeated ConnectionEstablished, the acknowledgement of an MTU that it is
//     not testing, and MTU tests below 68 bytes. Replies to tests are rate-limited.
//   - "Fragmentation needed" errors are rate-limited, and are not sent for ICMP errors, non-initial
//     fragments, or multicast and broadcast packets.
//   - An IPv6 packet that is too long causes a "packet too big" error if the MTU is at least 1280
//     and the packet is not flooded. Other IPv6 packets are sent on channel N, as in Weave Net.
//   - The length in an inner IP header is checked against the frame.
//   - The round-trip time is measured with MTU tests, whose replies arrive via the mesh connection.
//   - The underlay may be IPv6, which adds 20 bytes to each datagram.
//
// # Limits of the protocol
//
// The protocol has the following limits, which sleeve2 removes:
//
//   - Without a key, any host that knows the names of two peers can inject frames and replies to
//     tests, from any address. Accepting datagrams only from known addresses would not work,
//     because Weave Net on a multihomed host may send channel N from a different address.
//   - A single unencrypted datagram can hold 2300 tiny broadcasts, which the receiver has to
//     handle.
//   - The DSCP and ECN fields of inner packets are not copied to the outer header.
//   - The first packets to an unknown MAC address are flooded. If they are too long and must not be
//     fragmented, they are dropped, and their sender gets no ICMP error.
//   - IP packets in VLAN-tagged frames are not recognized, and are sent on channel N.
//   - One key is used in both directions, for the lifetime of the connection.
//
// XSalsa20-Poly1305 is the bottleneck of the receiver. Without a key, verifying TCP checksums takes
// about a fifth of the CPU time.
package v1

// Package vswitch is the Ethernet switch of a peer. It connects the mesh, which knows the peers and
// the routes between them, to the overlays, which carry the frames.
//
//   - A [Switch] moves frames between the host's [overlay.Port] and the links to other peers. For each
//     connection of the mesh, it has a [Bundle] with one [overlay.Link] of each common overlay.
//   - A [Forwarder] decides where each frame goes, for the switch and for a kernel datapath. It has no
//     sockets and no clock, and it reads the routes and the forwarding database (FDB) without locks.
//     For each peer, [Forwarder.Path] reports which of its links and relays is in use, and why.
//
// Package mesh/dataplane builds the switch of a router, and runs it.
// Package [overlay] explains how to write an overlay or a port, and package overlaytest provides fakes of both.
//
// # Terms
//
// A connection is a TCP session between two peers, which are then neighbours. A link is a data path
// for frames. A mesh is sparse if it is too large to connect every pair of peers. Two peers without a
// working link reach each other through relays, and open a session to encrypt their frames from end to
// end and to look for a direct path; see [overlay.SessionOverlay].
//
// # Address learning
//
// The switch learns the peer of each MAC address from the frames that it sees. If an address that was
// just active at another peer appears on the local port, the switch first probes the port for a loop,
// and accepts the move after 100 ms; see [Forwarder.Defer]. The rate of new addresses is limited for
// each peer; see [Forwarder.Admit].
//
// # Multicast
//
// If [SwitchConfig.Announce] is set, the switch snoops IGMP and MLD (RFC 4541). It acts as the querier
// for its host and announces the local memberships to the other peers. Package mesh/dataplane shares
// the [Memberships] by gossip, on the channel [MulticastChannel].
//
// A frame for an IP multicast group with known members goes only to neighbours that lead to a member.
// Peers that relay the frame also deliver it locally. The following traffic is always flooded:
//
//   - groups without known members, except to the leaves of the mesh
//   - 224.0.0.0/24, and every group that maps to the same MAC addresses
//   - the IPv6 all-nodes group, and the solicited-node groups unless [Forwarder.Resolve] knows the target
//
// A peer receives every group if it announces nothing (as in Weave Net), has just started or returned,
// has [SwitchConfig.NoSnooping] set, or has a multicast router. Routers are detected by their queries.
// In the same way, a snooping Linux bridge treats the switch as a router and passes it all multicast
// frames.
//
// Membership reports are sent only towards possible routers. With older protocol versions, a member
// that hears another member's report suppresses its own, and its peer would never learn of it.
//
// The forwarding rules are specified in sections 3 to 8 and 13 of the [overlay protocol].
//
// [overlay protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-overlay.md
package vswitch

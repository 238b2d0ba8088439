// Package overlay is the contract between the switch of a peer, the overlays that carry its Ethernet
// frames to other peers, and the port that connects it to the host. Import it to write an overlay or
// a port. The switch itself is in package mesh/vswitch.
//
// # Writing an overlay
//
// An [Overlay], such as sleeve, provides one [Link] for each connection of the mesh. A connection is
// a TCP session between two peers, and a link is a data path for frames. The switch drives each link
// through these steps:
//
//  1. [Overlay.Prepare] creates the link from [Params], which hold the addresses, the key and the
//     callbacks. The link may receive from then on.
//  2. [Link.Confirm] allows the link to send. It probes its path, and may exchange messages with its
//     other end through [Params.SendControl] and [Link.Control].
//  3. The link passes [Established] to [Params.Report] once the remote peer has confirmed that it
//     receives the link's frames. Later it may report [OnHold], [Healthy] or [Failed].
//  4. [Link.Send] and [Params.Receive] move batches of [Frame] values. Neither retains the frames.
//  5. [Link.Close] ends the link, and waits for its goroutines.
//
// An overlay that cannot encrypt must refuse to prepare a link that has a [Params.Key].
//
// Wrap your overlay in a Carrier of package mesh/dataplane, and test it with the conformance suite in
// package overlaytest. The package examples/plainudp is a small overlay to learn from.
//
// # Writing a port
//
// A [Port] reads the frames that the host sends, and writes the frames that arrive for the host. Pass
// it to dataplane.PortHost. Package sleeve/port has ports for TAP devices and packet sockets.
//
// # Optional interfaces
//
// Overlays, links and ports gain features by implementing further interfaces, which the comments of
// [Overlay], [Link] and [Port] list. For example, a [SessionOverlay] connects peers that can reach each
// other only through relays or NAT. The switch finds these interfaces by type assertion, and ignores
// one whose methods are incomplete. Add a compile-time check for each interface that you implement:
//
//	var _ overlay.SegmentedLink = (*link)(nil)
//
// # Segmentation offload
//
// One frame may hold many TCP or UDP segments, as its [Segments] describe. Only a [SegmentedLink] or a
// [SegmentedPort] is given such frames, and it can split them with a [Segmenter]. The switch splits
// them for all other links and ports.
package overlay

// Package bridged is the back end of fastdp for kernels without Open vSwitch. It offloads known
// unicast between this host and its direct neighbours to a Linux bridge and VXLAN devices. The
// user-space switch handles all other frames, and sends them through the same tunnels.
//
//	containers --- bridge --+-- TAP ------- switch --- UDP and raw sockets --+
//	                        +-> sender (VXLAN) ------------------------------+-- underlay
//	                        +-- receiver (VXLAN) <---------------------------+
//
// # Why there are two kinds of device
//
// A VNI names the source and the destination peer, so a host receives many VNIs on one UDP port.
// Only a device in external mode accepts them all, but it cannot send without an eBPF program or a
// tc action that many kernels lack. That device is the receiver; there is one for each UDP port. A
// sender is an ordinary VXLAN device whose FDB has the address, port and VNI for each remote MAC
// address. An FDB entry cannot set the source address, so there is a sender for each local address.
//
// The bridge isolates receivers from senders, so a sender cannot return the echo frames of a neighbour.
// Each sender therefore has a twin, the reflector, which is not isolated and has FDB entries only for
// echo addresses.
//
// # Who handles a received packet
//
// The receiver and a raw socket both see every tunnel packet, after the host's firewall and IPsec
// policies have accepted it. An nftables rule makes the only decision: it marks the packets that the
// kernel may deliver. A tc filter on the receiver drops unmarked frames, and a socket filter drops
// marked packets. If another program flushes the rule, all frames take the slow path. A second filter
// clears the mark again.
package bridged

// Package udp sends and receives UDP datagrams in batches, with segmentation and receive offload, and asks the system for path
// MTUs.
package udp

import "net/netip"

// MaxDatagram is the length of the longest UDP payload over IPv4, in bytes.
const MaxDatagram = 65507

// Message is a datagram or a GRO batch of datagrams. Its fields are documented at sleeve.Message.
//
// Both names denote the same unnamed struct type. Batches thus pass between the packages without a
// copy, although this package cannot import sleeve, and sleeve's API names no internal type.
type Message = struct {
	Data         []byte
	Remote       netip.AddrPort
	Local        netip.Addr
	DontFragment bool
	Class        uint8
	Segment      int
}

// Overhead returns the length of the IP and UDP headers of a datagram to a remote address.
func Overhead(remote netip.Addr) int {
	if remote.Is6() && !remote.Is4In6() {
		return 40 + 8
	}
	return 20 + 8
}

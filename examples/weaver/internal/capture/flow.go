package capture

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// Protocols of a [Flow], by their numbers in the header of IPv4. ICMP also stands for ICMPv6, and ARP
// for neighbour solicitations and advertisements.
const (
	ARP  = 0 // not an IP protocol: an ARP request or reply
	ICMP = unix.IPPROTO_ICMP
	TCP  = unix.IPPROTO_TCP
	UDP  = unix.IPPROTO_UDP
)

// Flow identifies the packets of one connection, or one ICMP echo request, in one direction.
type Flow struct {
	From, To netip.Addr
	Protocol uint8
	// FromPort and ToPort are ports of TCP and UDP, and the ID and the sequence number of an ICMP echo message.
	FromPort, ToPort uint16
}

// Reverse returns the flow in the opposite direction.
func (f Flow) Reverse() Flow {
	f.From, f.To = f.To, f.From
	if f.Protocol != ICMP {
		f.FromPort, f.ToPort = f.ToPort, f.FromPort
	}
	return f
}

const (
	ethernet    = 14                   // length of the header, without tags
	arpLength   = 28                   // for Ethernet and IPv4
	headerSize  = ethernet + 60 + 8    // with all options of IPv4, up to the ports; or that of the packet in an ICMP error without options
	arpFrom     = ethernet + 14        // address of the sender
	arpTo       = ethernet + 24        // address of the target
	ipFrom      = ethernet + 12        // source address
	ipTo        = ethernet + 16        // destination address
	etherType   = 12                   // offset
	minIP       = 20                   // length of the header without options
	echoReply   = 0                    // type of ICMP
	echo        = 8                    // type of ICMP
	unreachable = 3                    // type of ICMP
	notFirst    = 1<<13 - 1            // fragment offset
	arpFrame    = ethernet + arpLength // without padding
)

// Parse returns the flow of an IP packet or an ARP message. ok is false for other frames, and for
// fragments without a transport header.
func Parse(frame []byte) (f Flow, ok bool) {
	if len(frame) < ethernet+minIP {
		return f, false
	}
	switch binary.BigEndian.Uint16(frame[etherType:]) {
	case unix.ETH_P_ARP:
		if len(frame) < arpFrame {
			return f, false
		}
		return Flow{From: addr(frame, arpFrom), To: addr(frame, arpTo), Protocol: ARP}, true
	case unix.ETH_P_IPV6:
		return parseIPv6(frame[ethernet:])
	case unix.ETH_P_IP:
		return parseIP(frame[ethernet:])
	}
	return f, false
}

// parseIP returns the flow of an IPv4 packet. That of an ICMP error is the flow of the answers to the packet that it is about.
func parseIP(packet []byte) (f Flow, ok bool) {
	if len(packet) < minIP {
		return f, false
	}
	f = Flow{From: addr(packet, 12), To: addr(packet, 16), Protocol: packet[9]}
	rest := packet[min(len(packet), int(packet[0]&15)*4):]
	if binary.BigEndian.Uint16(packet[6:])&notFirst != 0 || len(rest) < 8 {
		return f, false
	}
	switch f.Protocol {
	case TCP, UDP:
		f.FromPort, f.ToPort = binary.BigEndian.Uint16(rest), binary.BigEndian.Uint16(rest[2:])
	case ICMP:
		switch rest[0] {
		case echo, echoReply:
			f.FromPort, f.ToPort = binary.BigEndian.Uint16(rest[4:]), binary.BigEndian.Uint16(rest[6:])
		case unreachable: // it is an answer to the packet that it contains
			if about, ok := parseIP(rest[8:]); ok && about.From == f.To {
				return about.Reverse(), true
			}
		}
	}
	return f, true
}

func addr(frame []byte, at int) netip.Addr { return netip.AddrFrom4([4]byte(frame[at : at+4])) }

// Between returns a filter that captures the headers of IPv4 packets and ARP messages between two
// addresses, in both directions. For IPv6 addresses, the filter compares only the last bytes, so it
// may capture other packets too.
func Between(a, b netip.Addr) []bpf.Instruction {
	if a.Is6() {
		return between6(a, b)
	}
	x, y := binary.BigEndian.Uint32(a.AsSlice()), binary.BigEndian.Uint32(b.AsSlice())
	// pair accepts a packet whose addresses are at the given offsets.
	pair := func(from, to uint32) []bpf.Instruction {
		return []bpf.Instruction{
			bpf.LoadAbsolute{Off: from, Size: 4},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: x, SkipFalse: 3},
			bpf.LoadAbsolute{Off: to, Size: 4},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: y, SkipTrue: 4},
			bpf.RetConstant{},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: y, SkipFalse: 3},
			bpf.LoadAbsolute{Off: to, Size: 4},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: x, SkipFalse: 1},
			bpf.RetConstant{Val: headerSize},
			bpf.RetConstant{},
		}
	}
	arp, ip := pair(arpFrom, arpTo), pair(ipFrom, ipTo)
	program := []bpf.Instruction{
		bpf.LoadAbsolute{Off: etherType, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_ARP, SkipFalse: uint8(len(arp))},
	}
	program = append(program, arp...)
	program = append(program, bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IP, SkipFalse: uint8(len(ip))})
	program = append(program, ip...)
	return append(program, bpf.RetConstant{})
}

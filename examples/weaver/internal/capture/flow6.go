package capture

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
)

// parseIPv6 is like parseIP. It does not follow extension headers, and reports their type as the protocol.
func parseIPv6(packet []byte) (f Flow, ok bool) {
	if len(packet) < ipv6.HeaderLen+8 {
		return f, false
	}
	f = Flow{From: addr6(packet[8:]), To: addr6(packet[24:]), Protocol: packet[6]}
	rest := packet[ipv6.HeaderLen:]
	switch f.Protocol {
	case TCP, UDP:
		f.FromPort, f.ToPort = binary.BigEndian.Uint16(rest), binary.BigEndian.Uint16(rest[2:])
	case unix.IPPROTO_ICMPV6:
		f.Protocol = ICMP
		hasTarget := len(rest) >= 8+16
		switch kind := ipv6.ICMPType(rest[0]); {
		case kind == ipv6.ICMPTypeEchoRequest, kind == ipv6.ICMPTypeEchoReply:
			f.FromPort, f.ToPort = binary.BigEndian.Uint16(rest[4:]), binary.BigEndian.Uint16(rest[6:])
		case kind == ipv6.ICMPTypeNeighborSolicitation && hasTarget:
			f.Protocol, f.To = ARP, addr6(rest[8:])
		case kind == ipv6.ICMPTypeNeighborAdvertisement && hasTarget:
			f.Protocol, f.From = ARP, addr6(rest[8:])
		case kind == ipv6.ICMPTypeDestinationUnreachable:
			if about, ok := parseIPv6(rest[8:]); ok && about.From == f.To {
				return about.Reverse(), true
			}
		}
	}
	return f, true
}

func addr6(b []byte) netip.Addr { return netip.AddrFrom16([16]byte(b)) }

// between6 compares the last 32 bits of the source and the last 24 bits of the destination. The latter
// are also the end of the multicast address to which a neighbour solicitation is sent.
func between6(a, b netip.Addr) []bpf.Instruction {
	const (
		sourceEnd, destinationEnd = ethernet + 20, ethernet + 36
		solicited                 = 1<<24 - 1
		headers                   = ethernet + 2*(ipv6.HeaderLen+8) // with those of the packet in an ICMP error
	)
	x, y := binary.BigEndian.Uint32(a.AsSlice()[12:]), binary.BigEndian.Uint32(b.AsSlice()[12:])
	return []bpf.Instruction{
		bpf.LoadAbsolute{Off: etherType, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IPV6, SkipFalse: 8},
		bpf.LoadAbsolute{Off: sourceEnd, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: x, SkipTrue: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: y, SkipFalse: 5},
		bpf.LoadAbsolute{Off: destinationEnd, Size: 4},
		bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: solicited},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: x & solicited, SkipTrue: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: y & solicited, SkipFalse: 1},
		bpf.RetConstant{Val: headers},
		bpf.RetConstant{},
	}
}

package packet

import (
	"encoding/binary"
	"math/bits"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
)

// FlowHash identifies the flow of a frame. Both directions of a flow have the same hashes.
type FlowHash struct {
	// Hosts depends on the IP addresses and the protocol, or on the MAC addresses of a frame without an
	// IP packet. It is the same for the fragments and for the whole packets of a flow.
	Hosts uint32
	// Flow also depends on the TCP or UDP ports, if the packet has them, or on an envelope's flow label.
	Flow uint32
	// Datagram is set for fragments, and is the same for all fragments of a packet.
	Datagram        uint32
	Fragment, First bool
	TCP             bool
}

// Labelled is the bit in the third byte of an envelope's payload which says that a flow label follows.
const Labelled = 0x80

// HashFlow hashes the addresses and ports of a frame.
func HashFlow(frame []byte, seed uint64) (h FlowHash) {
	const protocolFragment, fragmentHeader = 44, 8
	var (
		be       = binary.BigEndian
		hosts    uint64
		protocol uint8
		id       uint32
		l4       []byte
		key      uint64 // distinguishes the flows between two hosts
	)
	switch at, v6, ok := ippacket.Find(frame); {
	case ok && v6:
		ip := frame[at:]
		hosts = Mix(Mix(seed, be.Uint64(ip[8:])), be.Uint64(ip[16:])) + Mix(Mix(seed, be.Uint64(ip[24:])), be.Uint64(ip[32:]))
		protocol, l4 = ip[6], ip[ippacket.IPv6Header:]
		if protocol == protocolFragment && len(l4) >= fragmentHeader {
			h.Fragment, h.First, id = true, be.Uint16(l4[2:])>>3 == 0, be.Uint32(l4[4:])
			protocol, l4 = l4[0], l4[fragmentHeader:]
		}
	case ok:
		ip := frame[at:]
		hosts = Mix(seed, uint64(be.Uint32(ip[12:]))) + Mix(seed, uint64(be.Uint32(ip[16:])))
		protocol, l4 = ip[9], ip[min(int(ip[0]&15)*4, len(ip)):]
		if field := be.Uint16(ip[6:]); field&(ippacket.FlagMF|ippacket.OffsetMask) != 0 {
			h.Fragment, h.First, id = true, field&ippacket.OffsetMask == 0, uint32(be.Uint16(ip[4:]))
		}
	case len(frame) >= overlay.HeaderLen:
		hosts = Mix(seed, be.Uint64(frame)>>16) + Mix(seed, be.Uint64(frame[6:])>>16)
		if p := frame[overlay.HeaderLen:]; string(frame[:overlay.HeaderLen]) == ether.EnvelopeHeader && len(p) > 3 && p[2]&Labelled != 0 {
			key = uint64(p[3])
		}
	}
	hosts, h.TCP = Mix(hosts, uint64(protocol)), protocol == ippacket.ProtocolTCP
	if h.Fragment {
		h.Datagram = uint32(Mix(hosts, uint64(id)))
	}
	if (protocol == ippacket.ProtocolTCP || protocol == ippacket.ProtocolUDP) && len(l4) >= 4 && h.Fragment == h.First {
		src, dst := be.Uint16(l4), be.Uint16(l4[2:])
		key = uint64(min(src, dst))<<16 | uint64(max(src, dst))
	}
	h.Hosts, h.Flow = uint32(hosts), uint32(Mix(hosts, key))
	return h
}

// Mix adds a value to a hash. It is fast, and not cryptographic.
func Mix(hash, value uint64) uint64 {
	const odd = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio
	hi, lo := bits.Mul64(hash^value, odd)
	hi, lo = bits.Mul64(hi^lo, odd)
	return hi ^ lo
}

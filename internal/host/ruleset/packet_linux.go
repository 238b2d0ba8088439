package ruleset

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Conntrack states, as bits in the masks of both nftables and iptables.
const stateEstablished, stateNew = 1 << 1, 1 << 3

// packet is what a base chain is known to see of a class of packets. Zero values mean "unknown".
type packet struct {
	name    string            // describes the class in errors
	meta    map[uint32][]bits // by NFT_META_* key
	headers map[uint32][]bits // by NFT_PAYLOAD_* base
	state   uint32            // stateEstablished or stateNew
	udpPort uint16            // the destination port
	// destinationTypes has the bit 1<<RTN_* for each type that the destination address may have.
	destinationTypes uint16
	// mustBeCounted is true if a rule that only counts the packet fails the proof.
	mustBeCounted bool
}

// payload returns what is known about a part of a header, or nil.
func (p *packet) payload(base, offset, size uint32) []bits {
	header := p.headers[base]
	if uint64(offset)+uint64(size) > uint64(len(header)) {
		return nil
	}
	return header[offset : offset+size]
}

// ipPacket returns an IP packet without options whose addresses are in two prefixes.
func ipPacket(name string, from, to netip.Prefix) *packet {
	etherType, start := []byte{0x08, 0x00}, append(exactly([]byte{0x45}), make([]bits, 11)...)
	if from.Addr().Is6() {
		etherType, start = []byte{0x86, 0xdd}, make([]bits, 8)
	}
	return &packet{
		name: name,
		meta: map[uint32][]bits{unix.NFT_META_PROTOCOL: exactly(append(etherType, 0, 0))},
		headers: map[uint32][]bits{
			unix.NFT_PAYLOAD_LL_HEADER:      append(make([]bits, 12), exactly(etherType)...),
			unix.NFT_PAYLOAD_NETWORK_HEADER: slices.Concat(start, addressIn(from), addressIn(to)),
		},
	}
}

func addressIn(p netip.Prefix) []bits {
	addr := exactly(p.Masked().Addr().AsSlice())
	for i, mask := range net.CIDRMask(p.Bits(), p.Addr().BitLen()) {
		addr[i].known = mask
	}
	return addr
}

func deviceName(name string) []bits {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)
	return exactly(padded)
}

// register8 and register32 return the contents of a register that holds a number of that width.
func register8(n byte) []bits    { return exactly([]byte{n, 0, 0, 0}) }
func register32(n uint32) []bits { return exactly(binary.NativeEndian.AppendUint32(nil, n)) }

// packetAt returns the traffic as a base chain sees it.
func (t Traffic) packetAt(c *chain) *packet {
	p := ipPacket("packets within "+t.Subnet.String(), t.Subnet, t.Subnet)
	p.mustBeCounted = true
	p.destinationTypes = ^uint16(1 << unix.RTN_LOCAL) // packets to the host are not forwarded between ports
	if !c.seesIP(t) || c.hook == hookIngress {
		return p
	}
	p.meta[unix.NFT_META_NFPROTO] = register8(t.family())
	// br_netfilter presents the bridge, not the port.
	if c.hook != unix.NF_INET_POST_ROUTING {
		p.meta[unix.NFT_META_IIFNAME] = deviceName(t.Bridge)
	}
	if c.hook != unix.NF_INET_PRE_ROUTING {
		p.meta[unix.NFT_META_OIFNAME] = deviceName(t.Bridge)
	}
	return p
}

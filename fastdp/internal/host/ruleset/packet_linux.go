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
	status  []bits            // of the connection
	back    ReturnRoute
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

// setTransport sets the protocol and the ports. Port 0 stands for any port.
func (p *packet) setTransport(ipv6 bool, protocol byte, from, to uint16) {
	protocolAt, size := 9, 8
	if ipv6 {
		protocolAt = 6
	}
	if protocol == unix.IPPROTO_TCP {
		size = 20
	}
	header := make([]bits, size)
	for i, port := range []uint16{from, to} {
		if port != 0 {
			copy(header[2*i:], exactly(binary.BigEndian.AppendUint16(nil, port)))
		}
	}
	p.headers[unix.NFT_PAYLOAD_NETWORK_HEADER][protocolAt] = bits{protocol, 0xff}
	p.headers[unix.NFT_PAYLOAD_TRANSPORT_HEADER] = header
	p.meta[unix.NFT_META_L4PROTO] = register8(protocol)
}

// address returns the source (0) or destination (1) address, which are the last fields of the IP header.
func (p *packet) address(i int) []bits {
	header, size := p.headers[unix.NFT_PAYLOAD_NETWORK_HEADER], 4
	if len(header) == 40 {
		size = 16
	}
	return header[len(header)-(2-i)*size:][:size]
}

// conntrack returns the value for an NFT_CT_* key, or nil.
func (p *packet) conntrack(key uint32) []bits {
	switch {
	case p.state == 0:
	case key == unix.NFT_CT_STATE:
		return register32(p.state)
	case key == unix.NFT_CT_STATUS:
		return p.status
	}
	return nil
}

// fib returns the result of a route lookup, or nil.
func (p *packet) fib(result, flags uint32) []bits {
	routed := p.routedBack(flags&unix.NFTA_FIB_F_IIF != 0)
	switch {
	case result == unix.NFT_FIB_RESULT_ADDRTYPE && flags == unix.NFTA_FIB_F_DADDR && p.destinationTypes == 1<<unix.RTN_LOCAL:
		return register32(unix.RTN_LOCAL)
	case result != unix.NFT_FIB_RESULT_OIF, flags&unix.NFTA_FIB_F_SADDR == 0, routed == possibly:
		return nil
	case routed == never:
		return register32(0)
	case flags&unix.NFTA_FIB_F_PRESENT != 0:
		return register8(1)
	}
	return register32(anyIndex) // rules compare the index only with 0
}

// routedBack reports whether a strict or a loose reverse path filter finds a route.
func (p *packet) routedBack(strict bool) match {
	if p.back == 0 {
		return possibly
	}
	return certainly(p.back == ViaInput || p.back == ViaOther && !strict)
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

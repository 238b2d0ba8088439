package ruleset

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// statelessMatches are iptables matches that only read the packet or its connection.
var statelessMatches = []string{"addrtype", "comment", "conntrack", "icmp", "iprange", "mark", "multiport", "physdev", "pkttype", "state", "tcp", "udp"}

func isStatelessMatch(e expression) bool {
	return e.name == "match" && slices.Contains(statelessMatches, e.string(unix.NFTA_MATCH_NAME))
}

// matchInfo is the C struct with the options of an iptables match; see linux/netfilter/xt_*.h.
type matchInfo []byte

func (i matchInfo) uint16(offset int) uint16 { return binary.NativeEndian.Uint16(i[offset:]) }

// iptablesMatch evaluates a match of iptables.
func (p *packet) iptablesMatch(e expression) match {
	info, revision := matchInfo(e.Get(unix.NFTA_MATCH_INFO)), e.uint32(unix.NFTA_MATCH_REV)
	switch name := e.string(unix.NFTA_MATCH_NAME); {
	case name == "comment":
		return always
	case name == "addrtype" && revision == 1 && p.destinationTypes != 0:
		return info.addrtype(p.destinationTypes)
	case name == "conntrack" && (revision == 2 || revision == 3) && p.state != 0:
		return info.conntrack(uint16(p.state))
	case name == "udp" && revision == 0:
		return info.udp(p.port(0), p.port(1))
	case name == "tcp" && revision == 0:
		return info.tcp(p.port(0), p.port(1))
	case name == "multiport" && revision == 1:
		return info.multiport(p.port(1))
	case name == "iprange" && revision == 1:
		return info.iprange(p.address(0), p.address(1))
	case name == "rpfilter" && revision == 0 && len(info) > 0:
		const loose, inverted = 1, 8
		return p.routedBack(info[0]&loose == 0).invertedIf(info[0]&inverted != 0)
	}
	return possibly
}

// addrtype evaluates --dst-type in a struct xt_addrtype_info_v1.
func (i matchInfo) addrtype(types uint16) match {
	const source, destination, flags, size = 0, 2, 4, 8
	switch {
	case len(i) < size || i.uint16(destination) == 0 || binary.NativeEndian.Uint32(i[flags:]) != 0:
		return possibly
	case types&i.uint16(destination) == 0:
		return never
	case types&^i.uint16(destination) == 0 && i.uint16(source) == 0:
		return always
	}
	return possibly
}

// conntrack evaluates --ctstate in a struct xt_conntrack_mtinfo2 or xt_conntrack_mtinfo3.
func (i matchInfo) conntrack(state uint16) match {
	const options, inverted, states, size = 146, 148, 150, 154
	const optionState, optionAlias = 1 << 0, 1 << 13 // the alias is "-m state"
	if len(i) < size || i.uint16(options)&^optionAlias != optionState {
		return possibly
	}
	return certainly(i.uint16(states)&state != 0).invertedIf(i.uint16(inverted)&optionState != 0)
}

// port returns the source (0) or destination (1) port, or nil.
func (p *packet) port(i uint32) []bits { return p.payload(unix.NFT_PAYLOAD_TRANSPORT_HEADER, 2*i, 2) }

// inPorts compares a port with the range between the numbers at two offsets.
func (i matchInfo) inPorts(port []bits, firstAt, lastAt int) match {
	return between(port, binary.BigEndian.AppendUint16(nil, i.uint16(firstAt)), binary.BigEndian.AppendUint16(nil, i.uint16(lastAt)))
}

// ports evaluates the two port ranges with which struct xt_udp and struct xt_tcp start.
func (i matchInfo) ports(from, to []bits, inverted byte) match {
	const invertSource, invertDestination = 1, 2
	return max(i.inPorts(from, 0, 2).invertedIf(inverted&invertSource != 0), i.inPorts(to, 4, 6).invertedIf(inverted&invertDestination != 0))
}

// udp evaluates a struct xt_udp.
func (i matchInfo) udp(from, to []bits) match {
	const inverted, size = 8, 9
	if len(i) < size {
		return possibly
	}
	return i.ports(from, to, i[inverted])
}

// tcp evaluates a struct xt_tcp.
func (i matchInfo) tcp(from, to []bits) match {
	const option, flagMask, inverted, size = 8, 9, 11, 12
	const invertFlags = 4
	if len(i) < size {
		return possibly
	}
	m := i.ports(from, to, i[inverted])
	if i[option] != 0 || i[flagMask] != 0 || i[inverted]&invertFlags != 0 {
		return max(m, possibly)
	}
	return m
}

// multiport evaluates --dports in a struct xt_multiport_v1.
func (i matchInfo) multiport(port []bits) match {
	const direction, count, ports, startsRange, inverted, size = 0, 1, 2, 32, 47, 48
	const destination, maxPorts = 1, 15
	if len(i) < size || i[direction] != destination || i[count] > maxPorts {
		return possibly
	}
	m := never
	for n := 0; n < int(i[count]); n++ {
		first := n
		if i[startsRange+n] != 0 {
			n++
		}
		m = min(m, i.inPorts(port, ports+2*first, ports+2*n))
	}
	return m.invertedIf(i[inverted] != 0)
}

// iprange evaluates a struct xt_iprange_mtinfo.
func (i matchInfo) iprange(from, to []bits) match {
	const addrLen, flags, size = 16, 64, 65
	const used, inverted = 1, 1 << 4 // for the source; the next bits are for the destination
	if len(i) < size {
		return possibly
	}
	m := always
	for n, addr := range [][]bits{from, to} {
		if first, last := i[2*n*addrLen:], i[(2*n+1)*addrLen:]; i[flags]&(used<<n) != 0 {
			m = max(m, between(addr, first[:len(addr)], last[:len(addr)]).invertedIf(i[flags]&(inverted<<n) != 0))
		}
	}
	return m
}

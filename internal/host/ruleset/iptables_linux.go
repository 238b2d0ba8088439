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

// iptablesMatch evaluates one of the statelessMatches.
func (p *packet) iptablesMatch(e expression) match {
	info, revision := matchInfo(e.Get(unix.NFTA_MATCH_INFO)), e.uint32(unix.NFTA_MATCH_REV)
	switch name := e.string(unix.NFTA_MATCH_NAME); {
	case name == "comment":
		return always
	case name == "addrtype" && revision == 1 && p.destinationTypes != 0:
		return info.addrtype(p.destinationTypes)
	case name == "conntrack" && (revision == 2 || revision == 3) && p.state != 0:
		return info.conntrack(uint16(p.state))
	case name == "udp" && revision == 0 && p.udpPort != 0:
		return info.udp(p.udpPort)
	case name == "multiport" && revision == 1 && p.udpPort != 0:
		return info.multiport(p.udpPort)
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

// udp evaluates a struct xt_udp.
func (i matchInfo) udp(port uint16) match {
	const firstSource, lastSource, first, last, inverted, size = 0, 2, 4, 6, 8, 9
	const invertSource, invertDestination = 1, 2
	if len(i) < size {
		return possibly
	}
	m := certainly(i.uint16(first) <= port && port <= i.uint16(last)).invertedIf(i[inverted]&invertDestination != 0)
	if i.uint16(firstSource) != 0 || i.uint16(lastSource) != 0xffff || i[inverted]&invertSource != 0 {
		return max(m, possibly)
	}
	return m
}

// multiport evaluates --dports in a struct xt_multiport_v1.
func (i matchInfo) multiport(port uint16) match {
	const direction, count, ports, startsRange, inverted, size = 0, 1, 2, 32, 47, 48
	const destination, maxPorts = 1, 15
	if len(i) < size || i[direction] != destination || i[count] > maxPorts {
		return possibly
	}
	found := false
	for n := 0; n < int(i[count]); n++ {
		first := i.uint16(ports + 2*n)
		if i[startsRange+n] != 0 {
			n++
		}
		found = found || first <= port && port <= i.uint16(ports+2*n)
	}
	return certainly(found).invertedIf(i[inverted] != 0)
}

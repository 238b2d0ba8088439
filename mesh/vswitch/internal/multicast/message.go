package multicast

import (
	"encoding/binary"
	"net/netip"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
)

// Types of membership messages: IGMP (RFC 1112, 2236, 3376) and MLD (RFC 2710, 3810).
const (
	igmpQuery    = 0x11
	igmpReportV1 = 0x12
	igmpReportV2 = 0x16
	igmpLeave    = 0x17
	igmpReportV3 = 0x22

	mldQuery    = 130
	mldReportV1 = 131
	mldDone     = 132
	mldReportV2 = 143
)

// Kinds of records in reports of IGMPv3 and MLDv2 (RFC 3376, 4.2.12).
const (
	isInclude = iota + 1
	isExclude
	toInclude
	toExclude
	allowSources
	blockSources
)

const (
	protoIGMP   = 2
	protoICMPv6 = 58

	maxExtensions = 4 // IPv6 extension headers before the ICMPv6 header
	reportHeader  = 8 // before the records of a report; also the minimum length of an IGMP message
)

// A membershipMessage is an IGMP or MLD message. It borrows the frame.
type membershipMessage struct {
	v6   bool
	src  netip.Addr // of the packet
	body []byte     // from the type on
}

// IsMembership reports whether a frame is an IGMP or MLD message.
func IsMembership(frame []byte) bool {
	_, ok := parseMembership(frame)
	return ok
}

// parseMembership parses the message in a frame. ok is false for other frames, and for a wrong length or checksum.
func parseMembership(frame []byte) (m membershipMessage, ok bool) {
	if len(frame) < ether.HeaderLen || frame[0]&1 == 0 {
		return m, false
	}
	switch etherType, at := ether.Payload(frame); etherType {
	case ether.TypeIPv4:
		return parseIGMP(frame[at:])
	case ether.TypeIPv6:
		return parseMLD(frame[at:])
	}
	return m, false
}

func parseIGMP(p []byte) (m membershipMessage, ok bool) {
	if len(p) < 20 || p[0]>>4 != 4 || p[9] != protoIGMP {
		return m, false
	}
	header, total := int(p[0]&15)*4, int(binary.BigEndian.Uint16(p[2:]))
	fragment := binary.BigEndian.Uint16(p[6:])&0x3fff != 0
	if header < 20 || total < header+reportHeader || total > len(p) || fragment {
		return m, false
	}
	m = membershipMessage{src: netip.AddrFrom4([4]byte(p[12:16])), body: p[header:total]}
	if checksum.Final(checksum.Sum(m.body, 0)) != 0 {
		return m, false
	}
	switch m.body[0] {
	case igmpQuery, igmpReportV1, igmpReportV2, igmpLeave, igmpReportV3:
		return m, true
	}
	return m, false
}

func parseMLD(p []byte) (m membershipMessage, ok bool) {
	if len(p) < 40 || p[0]>>4 != 6 {
		return m, false
	}
	length := int(binary.BigEndian.Uint16(p[4:]))
	if length > len(p)-40 {
		return m, false
	}
	body, ok := skipExtensions(p[6], p[40:40+length])
	if !ok || len(body) < reportHeader+16 && !(len(body) >= reportHeader && body[0] == mldReportV2) {
		return m, false
	}
	pseudo := checksum.Sum(p[8:40], uint32(len(body))+protoICMPv6)
	if checksum.Final(checksum.Sum(body, pseudo)) != 0 {
		return m, false
	}
	m = membershipMessage{v6: true, src: netip.AddrFrom16([16]byte(p[8:24])), body: body}
	switch body[0] {
	case mldQuery, mldReportV1, mldDone, mldReportV2:
		return m, true
	}
	return m, false
}

// skipExtensions returns the ICMPv6 message after hop-by-hop options, which MLD has, and destination options.
func skipExtensions(next byte, b []byte) (body []byte, ok bool) {
	const hopByHop, destination = 0, 60
	for range maxExtensions {
		if next != hopByHop && next != destination {
			break
		}
		if len(b) < 8 {
			return nil, false
		}
		length := (int(b[1]) + 1) * 8
		if length > len(b) {
			return nil, false
		}
		next, b = b[0], b[length:]
	}
	return b, next == protoICMPv6
}

// query reports whether the message is a query.
func (m membershipMessage) query() bool {
	return !m.v6 && m.body[0] == igmpQuery || m.v6 && m.body[0] == mldQuery
}

// fromRouter reports whether the message is the query of a router. Switches query without a source address in IPv4 (RFC 4541,
// 2.1.1).
func (m membershipMessage) fromRouter() bool { return m.query() && !m.src.IsUnspecified() }

// groups calls joined and left for each group that the sender has joined, or may have left.
func (m membershipMessage) groups(joined, left func(netip.Addr)) {
	if m.v6 {
		switch m.body[0] {
		case mldReportV1:
			joined(netip.AddrFrom16([16]byte(m.body[8:24])))
		case mldDone:
			left(netip.AddrFrom16([16]byte(m.body[8:24])))
		case mldReportV2:
			m.records(16, joined, left)
		}
		return
	}
	switch m.body[0] {
	case igmpReportV1, igmpReportV2:
		joined(netip.AddrFrom4([4]byte(m.body[4:8])))
	case igmpLeave:
		left(netip.AddrFrom4([4]byte(m.body[4:8])))
	case igmpReportV3:
		m.records(4, joined, left)
	}
}

// records parses the group records of an IGMPv3 or MLDv2 report. Each address has size bytes.
func (m membershipMessage) records(size int, joined, left func(netip.Addr)) {
	b := m.body[reportHeader:]
	for range binary.BigEndian.Uint16(m.body[6:]) {
		if len(b) < 4+size {
			return
		}
		kind, sources := b[0], int(binary.BigEndian.Uint16(b[2:]))
		length := 4 + size + sources*size + int(b[1])*4
		group, _ := netip.AddrFromSlice(b[4 : 4+size])
		if length > len(b) {
			return
		}
		switch {
		case kind == isExclude || kind == toExclude:
			joined(group)
		case sources > 0 && (kind == isInclude || kind == toInclude || kind == allowSources):
			joined(group)
		case kind == toInclude || kind == blockSources:
			left(group)
		}
		b = b[length:]
	}
}

// groupMAC returns the MAC address of a group. ok is false for the groups that are always flooded or never
// leave a host: 224.0.0.0/24 and all groups with the same MAC addresses, all nodes, and interface-local groups.
func groupMAC(group netip.Addr) (m overlay.MAC, ok bool) {
	if !group.IsMulticast() || group.IsInterfaceLocalMulticast() || group.Is4In6() {
		return m, false
	}
	if group.Is4() {
		a := group.As4()
		m = overlay.MAC{0x01, 0x00, 0x5e, a[1] & 0x7f, a[2], a[3]}
	} else {
		a := group.As16()
		m = overlay.MAC{0x33, 0x33, a[12], a[13], a[14], a[15]}
	}
	return m, isSnooped(m)
}

var (
	allNodes    = overlay.MAC{0x33, 0x33, 0, 0, 0, 0x01} // ff02::1
	mldReporter = overlay.MAC{0x33, 0x33, 0, 0, 0, 0x16} // ff02::16
)

// isSnooped reports whether frames to m go to members only. Frames to other groups are flooded (RFC 4541, 2.1.2 and 3).
func isSnooped(m overlay.MAC) bool {
	switch {
	case m[0] == 0x01:
		return m[1] == 0x00 && m[2] == 0x5e && m[3] < 0x80 && (m[3] != 0 || m[4] != 0)
	case m[0] == 0x33:
		return m[1] == 0x33 && m != allNodes && m != mldReporter
	}
	return false
}

// isSolicitedNode reports whether m carries neighbour solicitations (RFC 4291, 2.7.1). These groups are
// announced like other groups, but never pruned: many firewalls drop MLD, and unicast must work anyway.
func isSolicitedNode(m overlay.MAC) bool { return m[0] == 0x33 && m[1] == 0x33 && m[2] == 0xff }

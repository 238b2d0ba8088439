package multicast

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/link/checksum"
	"github.com/overweave/overweave/internal/link/ether"
	"github.com/overweave/overweave/internal/link/igmp"
	"github.com/overweave/overweave/mesh/peer"
)

// Timers and variables of a querier (RFC 3376, 8, and RFC 3810, 9).
const (
	robustness      = igmp.Robustness
	queryInterval   = igmp.QueryInterval
	startupInterval = 2 * time.Second  // short, because the port may not be attached yet at the first query
	queryResponse   = 10 * time.Second // time for answers to a general query
	lastMemberQuery = time.Second      // time for answers to a query for one group, and until it is repeated
	membershipAge   = robustness*queryInterval + queryResponse
	otherQuerierAge = robustness*queryInterval + queryResponse/2
	leaveAge        = (robustness + 2) * lastMemberQuery // queries may wait for the next round
	settleTime      = startupInterval + queryResponse + 2*time.Second
	qrv             = robustness
	qqic            = byte(queryInterval / time.Second)
)

// A querier creates the membership queries that a switch sends to its host in place of a router. It uses
// IGMPv3 and MLDv2, because older hosts understand them, whereas an older query would downgrade all hosts.
type querier struct {
	mac MAC        // source of the frames
	v6  netip.Addr // source of the packets of MLD
}

// newQuerier returns the querier of a peer. A real router must win the querier election. IGMP queries
// therefore have no source address (RFC 4541, 2.1.1). MLD requires one and elects the lowest, so the querier
// uses a very high address.
func newQuerier(self peer.Name) querier {
	name := self.Bytes()
	a := [16]byte{0: 0xfe, 1: 0x80, 8: 0xff, 9: 0xff}
	copy(a[10:], name[:])
	return querier{mac: igmp.QuerierMAC(name), v6: netip.AddrFrom16(a)}
}

// general returns the general queries.
func (q querier) general() [][]byte {
	return [][]byte{q.igmp(netip.IPv4Unspecified()), q.mld(netip.IPv6Unspecified())}
}

// specific returns the query for one group.
func (q querier) specific(group netip.Addr) []byte {
	if group.Is4() {
		return q.igmp(group)
	}
	return q.mld(group)
}

func (q querier) igmp(group netip.Addr) []byte {
	if group.IsUnspecified() {
		return igmp.Query(q.mac, group, queryResponse)
	}
	return igmp.Query(q.mac, group, lastMemberQuery)
}

func (q querier) mld(group netip.Addr) []byte {
	const header, options, length = 40, 8, 28
	dst, wait := group, lastMemberQuery
	if group.IsUnspecified() {
		dst, wait = netip.IPv6LinkLocalAllNodes(), queryResponse
	}
	f := q.ethernet(dst, ether.TypeIPv6, header+options+length)
	if group.IsUnspecified() {
		// A Linux bridge that has seen a general query delivers neighbour solicitations only to ports that
		// report the group, which cuts off every container whose firewall drops MLD. The bridge does not
		// snoop broadcast frames, so it keeps flooding IPv6 multicast while the containers still respond.
		copy(f, "\xff\xff\xff\xff\xff\xff")
	}
	ip, from, to := f[ether.HeaderLen:], q.v6.As16(), dst.As16()
	ip[0] = 6 << 4
	binary.BigEndian.PutUint16(ip[4:], options+length)
	ip[7] = 1 // for one hop; followed by hop-by-hop options, which have number 0
	copy(ip[8:], from[:])
	copy(ip[24:], to[:])
	copy(ip[header:], []byte{protoICMPv6, 0, 5, 2, 0, 0, 1, 0}) // router alert for MLD, padding

	m, asked := ip[header+options:], group.As16()
	m[0] = mldQuery
	binary.BigEndian.PutUint16(m[4:], uint16(wait/time.Millisecond))
	copy(m[8:], asked[:])
	m[24], m[25] = qrv, qqic
	binary.BigEndian.PutUint16(m[2:], checksum.Final(checksum.Sum(m, checksum.Sum(ip[8:40], length+protoICMPv6))))
	return f
}

// ethernet returns a frame to a group with room for a packet of size bytes.
func (q querier) ethernet(dst netip.Addr, etherType uint16, size int) []byte {
	f := make([]byte, ether.HeaderLen+size)
	to, _ := groupMAC(dst)
	copy(f, to[:])
	copy(f[6:], q.mac[:])
	binary.BigEndian.PutUint16(f[12:], etherType)
	return f
}

// Package igmp builds the IGMPv3 and MLDv2 queries that a host's containers receive in place of a router's queries.
package igmp

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

// The querier's variables, which each query announces (RFC 3376, section 8).
const (
	Robustness    = 2
	QueryInterval = 125 * time.Second
)

// QuerierMAC returns the source address of a peer's queries. It differs from the peer's name, which a local
// bridge often uses as its own address.
func QuerierMAC(peer [6]byte) [6]byte {
	peer[0] = (peer[0]&^1 | 2) ^ 0x40
	return peer
}

// Query returns the Ethernet frame of a query for a group, or of a general query if the group is 0.0.0.0. Members
// must respond within wait, which is rounded down to 100 ms and must be below 12.8 s.
//
// The query has no source IP address, so that a real router wins the querier election (RFC 4541, section 2.1.1).
func Query(source [6]byte, group netip.Addr, wait time.Duration) []byte {
	const header, length = 24, 12 // the IP header has the router alert option
	const protocol, membershipQuery = 2, 0x11
	asked := group.As4()
	to := asked
	if group.IsUnspecified() {
		to = [4]byte{224, 0, 0, 1}
	}
	frame := make([]byte, ether.HeaderLen+header+length)
	copy(frame, []byte{0x01, 0x00, 0x5e, to[1] & 0x7f, to[2], to[3]})
	copy(frame[6:], source[:])
	binary.BigEndian.PutUint16(frame[12:], ether.TypeIPv4)

	ip := frame[ether.HeaderLen:]
	ip[0], ip[1] = 4<<4|header/4, 0xc0 // internetwork control
	binary.BigEndian.PutUint16(ip[2:], header+length)
	ip[8], ip[9] = 1, protocol // for one hop
	copy(ip[16:], to[:])
	copy(ip[20:], []byte{0x94, 4})
	binary.BigEndian.PutUint16(ip[10:], checksum.Final(checksum.Sum(ip[:header], 0)))

	m := ip[header:]
	m[0], m[1] = membershipQuery, byte(wait/(100*time.Millisecond))
	copy(m[4:], asked[:])
	m[8], m[9] = Robustness, byte(QueryInterval/time.Second)
	binary.BigEndian.PutUint16(m[2:], checksum.Final(checksum.Sum(m, 0)))
	return frame
}

package igmp

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
)

// QuerierAddr returns the source address of a peer's MLD queries. MLD elects the querier with the
// lowest address, so this address is very high, and a real router wins.
func QuerierAddr(peer [6]byte) netip.Addr {
	a := [16]byte{0: 0xfe, 1: 0x80, 8: 0xff, 9: 0xff}
	copy(a[10:], peer[:])
	return netip.AddrFrom16(a)
}

// MLDQuery is like [Query] for MLDv2. wait must be below 32 s.
func MLDQuery(source [6]byte, querier, group netip.Addr, wait time.Duration) []byte {
	const header, options, length = 40, 8, 28
	const protoICMPv6, mldQuery = 58, 130
	f := make([]byte, ether.HeaderLen+header+options+length)
	copy(f, "\x33\x33")
	copy(f[2:], group.AsSlice()[12:])
	copy(f[6:], source[:])
	binary.BigEndian.PutUint16(f[12:], ether.TypeIPv6)
	dst := group
	if group.IsUnspecified() {
		dst = netip.IPv6LinkLocalAllNodes()
		// A Linux bridge that has seen a general query delivers neighbour solicitations only to ports that
		// report the group, which cuts off every container whose firewall drops MLD. The bridge does not
		// snoop broadcast frames, so it keeps flooding IPv6 multicast while the containers still respond.
		copy(f, "\xff\xff\xff\xff\xff\xff")
	}
	ip, from, to := f[ether.HeaderLen:], querier.As16(), dst.As16()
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
	m[24], m[25] = Robustness, byte(QueryInterval/time.Second)
	binary.BigEndian.PutUint16(m[2:], checksum.Final(checksum.Sum(m, checksum.Sum(ip[8:40], length+protoICMPv6))))
	return f
}

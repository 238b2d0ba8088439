package gate

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ippacket"
)

var broadcastMAC = net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// The following functions return a packet that starts with its EtherType.

// ipPacket sets the checksum of the payload too, because conntrack ignores packets with a wrong one.
func ipPacket(from, to netip.Addr, protocol, ttl byte, payload []byte) []byte {
	addrs := slices.Concat(from.AsSlice(), to.AsSlice())
	length := byte(len(payload))

	checksumAt, hasChecksum := map[byte]int{unix.IPPROTO_UDP: 6, unix.IPPROTO_TCP: 16, unix.IPPROTO_ICMPV6: 2}[protocol]
	if hasChecksum {
		sum := checksum.Sum(slices.Concat(addrs, []byte{0, protocol, 0, length}, payload), 0)
		binary.BigEndian.PutUint16(payload[checksumAt:], checksum.Final(sum))
	}

	if from.Is6() {
		return slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, length, protocol, ttl}, addrs, payload)
	}
	header := slices.Concat([]byte{0x45, 0, 0, 20 + length, 0, 0, 0, 0, ttl, protocol, 0, 0}, addrs)
	ippacket.PutHeaderChecksum(header)
	return slices.Concat([]byte{8, 0}, header, payload)
}

func portPair(from, to netip.AddrPort) []byte {
	return binary.BigEndian.AppendUint32(nil, uint32(from.Port())<<16|uint32(to.Port()))
}

func udp(from, to netip.AddrPort) []byte {
	datagram := append(portPair(from, to), 0, 10, 0, 0, 'h', 'i')
	return ipPacket(from.Addr(), to.Addr(), unix.IPPROTO_UDP, 64, datagram)
}

// The flags of a TCP segment.
const syn, ack = 0x02, 0x10

func tcp(from, to netip.AddrPort, flags byte) []byte {
	segment := append(portPair(from, to), 0, 0, 0, 1, 0, 0, 0, 1, 0x50, flags, 0x10, 0, 0, 0, 0, 0)
	return ipPacket(from.Addr(), to.Addr(), unix.IPPROTO_TCP, 64, segment)
}

func icmpv6(from, to netip.Addr, kind, hopLimit byte) []byte {
	message := slices.Concat([]byte{kind, 0, 0, 0, 0, 0, 0, 0}, to.AsSlice())
	return ipPacket(from, to, unix.IPPROTO_ICMPV6, hopLimit, message)
}

func arpRequest(from, to *endpoint) []byte {
	header := []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}
	return slices.Concat(header, from.MAC, from.addr4.AsSlice(), make([]byte, 6), to.addr4.AsSlice())
}

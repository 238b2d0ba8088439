package checks

import "net/netip"

// HeaderSize is the size of the Ethernet header. Every frame is at least this long.
const HeaderSize = 14

// packet returns a field at an offset from the end of the Ethernet header.
func packet(offset, size int) Field { return Field{HeaderSize + offset, size} }

// The Ethernet header.
var (
	destinationMAC = Field{0, 6}
	sourceMAC      = Field{6, 6}
	// memberAddress is the IPv4 address in the source MAC address of a member of a named network.
	memberAddress = Field{8, 4}
	// typeAfterSecondTag has a meaning only if the EtherType after the outer VLAN tag is another tag.
	typeAfterSecondTag = packet(2, 2)
)

// ARP.
var (
	arpSenderMAC = packet(8, 6)
	arpSender    = packet(14, 4)
	arpTarget    = packet(24, 4)
)

// IPv4.
var (
	versionAndLength = packet(0, 1)
	fragmentation    = packet(6, 2) // the flags and the offset
	protocol         = packet(9, 1)
	source4          = packet(12, 4)
	destination4     = packet(16, 4)

	withoutOptions = versionAndLength.is(0x45)
	unfragmented   = fragmentation.masked([]byte{0x3f, 0xff}, []byte{0, 0})
	firstFragment  = fragmentation.masked([]byte{0x1f, 0xff}, []byte{0, 0}) // or an unfragmented packet

	// ports4 holds the source port and the destination port, but only in a packet without options.
	ports4 = packet(20, 4)
)

// IPv6. The fields after the fixed header have a meaning only for the matching value of nextHeader.
var (
	nextHeader   = packet(6, 1)
	hopLimit     = packet(7, 1)
	source6      = packet(8, 16)
	destination6 = packet(24, 16)

	secondHeader = packet(40, 1) // the "next header" field of an extension header
	icmpType     = packet(40, 1)
	// Target is the address that a neighbour advertisement claims.
	Target = packet(48, 16)
	// redirected is the destination for which a redirect names Target as the next hop.
	redirected = packet(64, 16)

	// MLD has a hop-by-hop header of 8 bytes with the router alert option.
	icmpAfter8Bytes = packet(40, 2).equals([]byte{icmpv6, 0})
	mldType         = packet(48, 1)
)

// EtherTypes.
const ipv4, arp, ipv6, vlan, qinq = 0x0800, 0x0806, 0x86dd, 0x8100, 0x88a8

// IP protocols and IPv6 extension headers.
const (
	icmp, igmp, tcp, udp, icmpv6                    = 1, 2, 6, 17, 58
	hopByHop, routing, fragment, destinationOptions = 0, 43, 44, 60
)

// extensionHeaders are the IPv6 extension headers that a receiver may skip to reach ICMPv6, apart from the
// fragment header (RFC 7045).
var extensionHeaders = []uint16{hopByHop, routing, 51, destinationOptions, 135, 139, 140, 253, 254}

// Types of IGMP and ICMPv6 messages.
const (
	membershipQuery = 0x11

	listenerQuery, listenerReport, listenerDone, listenerReportV2 = 130, 131, 132, 143
	routerSolicitation, routerAdvertisement                       = 133, 134
	neighbourSolicitation, neighbourAdvertisement, redirect       = 135, 136, 137
)

// Special addresses.
var (
	unspecified4 = netip.MustParsePrefix("0.0.0.0/32")
	broadcast4   = netip.MustParsePrefix("255.255.255.255/32")
	multicast4   = netip.MustParsePrefix("224.0.0.0/4")
	unspecified6 = netip.MustParsePrefix("::/128")
	multicast6   = netip.MustParsePrefix("ff00::/8")
	linkLocal    = netip.MustParsePrefix("fe80::/10")

	groupBit       = []byte{1, 0, 0, 0, 0, 0}
	multicastFrame = destinationMAC.masked(groupBit, groupBit)
	broadcastFrame = destinationMAC.equals([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
)

package guest

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/igmp"
	"github.com/overweave/overweave/internal/packet/neighbour"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// reportDelay is the time in which a guest must report its groups. IGMP has no shorter time.
const reportDelay = 100 * time.Millisecond

var (
	broadcast = net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	allNodes  = net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}
)

func frame(to, from net.HardwareAddr, etherType uint16, packet []byte) []byte {
	return slices.Concat(to, from, binary.BigEndian.AppendUint16(nil, etherType), packet)
}

func igmpQuery(peer [6]byte) []byte {
	return igmp.Query(igmp.QuerierMAC(peer), netip.IPv4Unspecified(), reportDelay)
}

func mldQuery(peer [6]byte) []byte {
	return igmp.MLDQuery(igmp.QuerierMAC(peer), igmp.QuerierAddr(peer), netip.IPv6Unspecified(), reportDelay)
}

// guestAnnouncements returns the frames with which a guest would announce its addresses.
func guestAnnouncements(g Guest) (frames [][]byte) {
	for _, prefix := range g.Addresses {
		addr := prefix.Addr()
		if addr.Is4() {
			frames = append(frames, frame(broadcast, g.MAC, ether.TypeARP, neighbour.ARPRequest(g.MAC, addr, addr)))
		} else {
			frames = append(frames, frame(allNodes, g.MAC, ether.TypeIPv6, neighbour.Advertisement(g.MAC, addr)))
		}
	}
	return frames
}

// gatewayAnnouncement returns a gratuitous ARP request for a guest's gateway, if it has one. A guest
// knows the gateway by the MAC address of its previous host if that host's tables were missing. Linux
// ignores any other change of an ARP entry that is less than a second old.
func gatewayAnnouncement(g Guest) [][]byte {
	if !g.Gateway.IsValid() {
		return nil
	}
	gateway := netmac.Gateway(g.Network)
	return [][]byte{frame(broadcast, gateway, ether.TypeARP, neighbour.ARPRequest(gateway, g.Gateway, g.Gateway))}
}

// probe returns a frame to which a guest responds.
func probe(g Guest, peer [6]byte) []byte {
	i := slices.IndexFunc(g.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() })
	if i < 0 {
		return mldQuery(peer) // every IPv6 address has a solicited-node group
	}
	target := g.Addresses[i].Addr()
	if g.Gateway.IsValid() {
		gateway := netmac.Gateway(g.Network)
		return frame(g.MAC, gateway, ether.TypeARP, neighbour.ARPRequest(gateway, g.Gateway, target))
	}
	// The request names the guest's own MAC address as its sender. With any other address, a guest
	// that is booting would detect an address conflict (RFC 5227, section 2.1.1).
	source := igmp.QuerierMAC(peer)
	return frame(g.MAC, source[:], ether.TypeARP, neighbour.ARPRequest(g.MAC, netip.IPv4Unspecified(), target))
}

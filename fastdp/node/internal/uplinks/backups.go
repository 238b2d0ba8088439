package uplinks

import (
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
)

// maxBackups limits the SYNs that one attempt to connect can cause.
const maxBackups = 4

// A firstHop is the way in which a packet leaves the host.
type firstHop struct {
	device  int
	gateway netip.Addr // zero if the route has no gateway
}

// BackupSources implements mesh.Config.BackupSources. An address counts only if a routing rule gives its packets
// another first hop. The packets of all other addresses would take the failed uplink too.
func (u *Host) BackupSources(to netip.Addr) (sources []netip.Addr) {
	// Without a route, the preferred hop is zero, and every uplink with a rule is a backup.
	preferred, routed := lookUpHop(netip.Addr{}, to)
	if routed && !u.isUplink(preferred) {
		return nil
	}

	taken := []firstHop{preferred}
	for _, from := range u.Addrs() {
		if from.Is4() != to.Is4() || len(sources) == maxBackups {
			continue
		}

		hop, routed := lookUpHop(from, to)
		if routed && !slices.Contains(taken, hop) && u.isUplink(hop) {
			taken = append(taken, hop)
			sources = append(sources, from)
		}
	}
	return sources
}

// isUplink reports whether a hop leads to a router of the underlay. No uplink can stand in for the LAN of
// a peer, and a connection must neither enter nor bypass a VPN against the routing table.
func (u *Host) isUplink(hop firstHop) bool {
	l, err := netlink.LinkByIndex(hop.device)
	if err != nil || l.Attrs().Name == u.Bridge || isVPN(l) {
		return false
	}

	// PPP and mobile modems need no gateway address.
	return hop.gateway.IsValid() || l.Attrs().Flags&net.FlagPointToPoint != 0
}

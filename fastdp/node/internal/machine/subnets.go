package machine

import (
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/host/device"
)

// LocalSubnets returns the host's addresses and the subnets of its container bridges.
// Hypervisors put their uplink into a bridge, whose subnet is shared with other machines. Such a
// bridge is recognized by its ports or by its default route, and left out.
func (linux) LocalSubnets() (list []netip.Prefix, err error) {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return nil, err
	}
	for _, a := range own {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			list = append(list, netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
		}
	}
	links, err := device.Links()
	for _, bridge := range links {
		owner, _ := bridge.Made() // in mode fastdp, our bridge is an Open vSwitch port
		if bridge.Kind != "bridge" && (bridge.Kind != "openvswitch" || owner == "") {
			continue
		}
		uplink := slices.ContainsFunc(links, func(port device.Link) bool {
			return port.Master == bridge.Index && slices.Contains([]string{"device", "bond", "team", "vlan"}, port.Kind)
		})
		if gateways, err := device.Gateways(bridge.Name); uplink || err != nil || len(gateways) > 0 {
			continue
		}
		v4, _ := device.Addresses(bridge.Name) // a bridge that was just removed has no clients
		v6, _ := device.Addresses6(bridge.Name)
		list = slices.Concat(list, v4, v6)
	}
	return list, err
}

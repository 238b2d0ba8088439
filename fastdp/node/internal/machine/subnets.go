package machine

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/kernel/device"
)

// An AddressedDevice is a network device of the host that has IP addresses.
type AddressedDevice struct {
	Name      string
	Index     int
	Owner     string // the bridge of the overlay for which the device was created, if any
	Addresses []netip.Prefix
	// LocalBridge is true for a bridge that holds only containers and virtual machines of this host.
	// Hypervisors put their uplink into a bridge, whose subnet is shared with other machines. Such a
	// bridge is recognized by its ports or by its default route.
	LocalBridge bool
}

// LocalSubnets returns the host's addresses and the subnets of its local bridges.
func (m *Machine) LocalSubnets() ([]netip.Prefix, error) {
	devices, err := m.AddressedDevices()
	return SubnetsOf(devices), err
}

// SubnetsOf is like [Machine.LocalSubnets] for devices that were already read.
func SubnetsOf(devices []AddressedDevice) (list []netip.Prefix) {
	for _, d := range devices {
		for _, p := range d.Addresses {
			list = append(list, netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
			if d.LocalBridge && (p.Addr().Is4() || !p.Addr().IsLinkLocalUnicast()) {
				list = append(list, p)
			}
		}
	}
	return list
}

func (k linux) AddressedDevices() (list []AddressedDevice, err error) {
	addrs, err := device.AllAddresses()
	if err != nil {
		return nil, err
	}
	all, err := k.ReadLinks()
	links := slices.SortedFunc(maps.Values(all.ByIndex), func(a, b device.Link) int { return cmp.Compare(a.Index, b.Index) })
	for _, link := range links {
		if len(addrs[link.Index]) > 0 {
			owner, _ := link.Made()
			list = append(list, AddressedDevice{link.Name, link.Index, owner, addrs[link.Index], isLocalBridge(link, links)})
		}
	}
	return list, err
}

func (linux) IsLocal(addr netip.Addr) bool          { return device.IsLocal(addr) }
func (linux) LocalRanges() ([]netip.Prefix, error)  { return device.LocalRanges() }
func (linux) LinkPrefixes() ([]netip.Prefix, error) { return device.LinkPrefixes() }

func isLocalBridge(bridge device.Link, links []device.Link) bool {
	owner, _ := bridge.Made() // in mode fastdp, our bridge is an Open vSwitch port
	if bridge.Kind != "bridge" && (bridge.Kind != "openvswitch" || owner == "") {
		return false
	}
	uplink := slices.ContainsFunc(links, func(port device.Link) bool {
		return port.Master == bridge.Index && device.LeadsToLAN(port.Kind, port.Name)
	})
	gateways, err := device.Gateways(bridge.Name) // a bridge that was just removed has no clients
	return !uplink && err == nil && len(gateways) == 0
}

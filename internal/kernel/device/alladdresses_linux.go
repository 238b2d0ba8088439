package device

import (
	"net/netip"

	"github.com/vishvananda/netlink"
)

// AllAddresses returns the IPv4 and IPv6 addresses of all devices, by the index of the device.
func AllAddresses() (map[int][]netip.Prefix, error) {
	list, err := complete(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, failed(err, "listing addresses")
	}
	all := map[int][]netip.Prefix{}
	for _, a := range list {
		all[a.LinkIndex] = append(all[a.LinkIndex], prefixOf(a.IPNet))
	}
	return all, nil
}

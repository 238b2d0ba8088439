package backup

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/packet/netmac"
)

func (k *checker) workload(path string, h Host, w Workload) {
	id, err := input.Text(w.ID)
	if err != nil || id == "" || id != w.ID {
		k.fail(path+".id", "invalid ID %q", w.ID)
	}
	k.unique(path+".id", h.String(), "workload "+w.ID)
	if w.Movable {
		k.unique(path+".id", "", "movable workload "+w.ID)
	}

	n := k.lookup(path, w.Network)
	first4 := k.workloadAddresses(path+".addresses", h, w, n)
	if w.MAC != "" {
		k.mac(path+".mac", w, first4.Addr())
	}

	if w.Gateway.IsValid() {
		gateway := netip.PrefixFrom(w.Gateway, first4.Bits())
		if !first4.Contains(w.Gateway) || input.CheckAddress(gateway) != nil {
			k.fail(path+".gateway", "%s is not a host address in the subnet of the workload's first IPv4 address", w.Gateway)
		}
		k.address(path+".gateway", gateway, n, "a shared gateway")
	}

	if _, err := input.CheckAllowedAddresses(w.AllowAddresses); err != nil {
		k.fail(path+".allowAddresses", "%v", err)
	}

	for i, name := range w.Names {
		k.hostName(fmt.Sprintf("%s.names[%d]", path, i), name)
	}
	if w.Service != "" {
		k.hostName(path+".service", w.Service)
	}
}

// workloadAddresses checks the addresses of a workload, and returns its first IPv4 address or zero.
func (k *checker) workloadAddresses(path string, h Host, w Workload, n Network) (first4 netip.Prefix) {
	if len(w.Addresses) == 0 {
		k.fail(path, "a workload needs an address")
	}

	for i, p := range w.Addresses {
		at := fmt.Sprintf("%s[%d]", path, i)
		k.address(at, p, n, w.ID+" on "+h.String())
		k.unique(at, path, "address "+p.Addr().String())

		// A workload may have the first address of its subnet; see Request.AllowNetworkAddress.
		if err := input.CheckAddress(p); err != nil && p != p.Masked() {
			k.fail(at, "%v", err)
		}
		if p.Addr().Is4() && !first4.IsValid() {
			first4 = p
		}
	}

	if w.Network != "" && !first4.IsValid() {
		k.fail(path, "a member of a named network needs an IPv4 address")
	}
	return first4
}

func (k *checker) mac(path string, w Workload, first4 netip.Addr) {
	mac, err := net.ParseMAC(w.MAC)
	if err != nil || len(mac) != 6 || mac[0]&1 != 0 || slices.Max(mac) == 0 {
		k.fail(path, "invalid MAC address %q; want a unicast address such as 02:00:00:00:00:01", w.MAC)
		return
	}

	derivedFrom := netmac.Addr(mac)
	if w.Network != "" && derivedFrom != first4 {
		k.fail(path, "in a named network, the MAC address is derived from the IPv4 address %s; remove it or correct it", first4)
	}
	if w.Network == "" && k.cluster.Range.Contains(derivedFrom) {
		k.fail(path, "%s is reserved for the members of named networks", mac)
	}
	k.unique(path, "", "MAC address "+mac.String())
}

func (k *checker) hostName(path, name string) {
	valid, err := input.HostName(name)
	if err != nil || valid != name {
		k.fail(path, "invalid host name %q: want letters, digits, hyphens and dots", name)
	}
}

package hostaddr

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// A Leftover is an interface of the host in a named network that has no record, because the state file was
// lost or restored from a backup.
type Leftover struct {
	Port      string
	Subnet    netip.Prefix // the IPv4 subnet of the network
	Addresses []netip.Prefix
}

// FindLeftovers returns the host's interfaces in the named networks of a bridge that are not in known.
func FindLeftovers(m *machine.Machine, bridge string, known []workload.Record) (list []Leftover, err error) {
	links, err := m.ReadLinks()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(links.ByName)) {
		if !strings.HasPrefix(name, netmac.HostPrefix) {
			continue
		}
		v4, _ := m.Addresses(name) // the device may have just been removed
		v6, _ := m.Addresses6(name)
		for _, addr := range v4 {
			port, iface := netmac.HostNames(addr)
			owner, _ := links.ByName[port].Made()
			recorded := slices.ContainsFunc(known, func(att workload.Record) bool { return att.Port == port })
			if iface == name && links.Port(port) && !recorded && (owner == bridge || owner == "") {
				list = append(list, Leftover{port, addr.Masked(), slices.Concat(v4, v6)})
				break
			}
		}
	}
	return list, nil
}

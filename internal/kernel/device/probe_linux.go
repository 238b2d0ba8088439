package device

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
)

// clockTick is the unit of the times in a neighbour entry. Linux fixes USER_HZ at 100.
const clockTick = 10 * time.Millisecond

// resolved are the states of a dynamic neighbour entry that has a MAC address.
const resolved = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PROBE

func neighbourEntries(hop NextHop) ([]netlink.Neigh, error) {
	list, err := complete(func() ([]netlink.Neigh, error) { return netlink.NeighList(hop.Link, familyOf(hop.Prefix.Addr())) })
	return slices.DeleteFunc(list, func(n netlink.Neigh) bool { return !hop.Prefix.Contains(addrOf(n.IP)) }), failed(err, "listing neighbours")
}

// isStatic reports whether an administrator or a routing daemon maintains an entry. Such an entry says nothing
// about the neighbour, and must not be changed.
func isStatic(n netlink.Neigh) bool {
	return n.State&(netlink.NUD_PERMANENT|netlink.NUD_NOARP) != 0 || n.Flags&netlink.NTF_EXT_LEARNED != 0 || n.FlagsExt != 0
}

// Neighbours returns the dynamic entries of the neighbour table that belong to a next hop.
func Neighbours(hop NextHop) (list []Neighbour, err error) {
	entries, err := neighbourEntries(hop)
	for _, n := range entries {
		switch {
		case isStatic(n):
		case n.State&resolved != 0:
			list = append(list, Neighbour{Addr: addrOf(n.IP), Resolved: true, MAC: n.HardwareAddr.String(), Age: time.Duration(n.Confirmed) * clockTick})
		default:
			list = append(list, Neighbour{Addr: addrOf(n.IP), Age: time.Duration(n.Updated) * clockTick})
		}
	}
	return list, err
}

// ProbeNeighbours makes the kernel send ARP requests or neighbour solicitations, even to neighbours that it considers
// reachable. Traffic continues meanwhile. ProbeNeighbours does not wait; [Neighbours] shows the responses.
func ProbeNeighbours(hop NextHop, addrs []netip.Addr) error {
	entries, err := neighbourEntries(hop)
	if err != nil {
		return err
	}
	for _, addr := range addrs {
		request := netlink.Neigh{LinkIndex: hop.Link, IP: addr.AsSlice(), Flags: netlink.NTF_USE}
		if i := slices.IndexFunc(entries, func(n netlink.Neigh) bool { return addrOf(n.IP) == addr }); i >= 0 {
			if isStatic(entries[i]) || entries[i].State == netlink.NUD_PROBE {
				continue
			}
			if entries[i].State&resolved != 0 {
				request, request.State = entries[i], netlink.NUD_PROBE
			}
		}
		err = errors.Join(err, failed(netlink.NeighSet(&request), "probing the neighbour %s", addr))
	}
	return err
}

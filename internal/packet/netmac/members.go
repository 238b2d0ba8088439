package netmac

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
)

// A Port describes an attachment for [CheckMembership].
type Port struct {
	Name      string
	Addresses []netip.Prefix
	Network   netip.Prefix // zero unless the port is a member of a named network
	// Default says that a port without a Network is meant to be in the default network, whatever its addresses.
	Default bool
}

// CheckMembership returns an error if attaching p would leave a port with an address in a named network, but
// without a statement of its network. That port may be p, or one of the others if p is a member. others yields
// the working ports of the host, and may include an earlier version of p.
func CheckMembership(p Port, others iter.Seq[Port]) error {
	for other := range others {
		if other.Name == p.Name {
			continue
		}
		if p.Lacks(other.Network) {
			return fmt.Errorf("its address is in the named network %s of port %s; "+
				"set Attachment.Network, or Attachment.DefaultNetwork if it must stay outside", other.Network, other.Name)
		}
		if other.Lacks(p.Network) {
			return fmt.Errorf("port %s has an address in the named network %s, but is not isolated; "+
				"detach that port, and attach it with Attachment.Network, or Attachment.DefaultNetwork if it must stay outside", other.Name, p.Network)
		}
	}
	return nil
}

// Lacks reports whether p has an address in the subnet of a network, and does not say which network it is in.
func (p Port) Lacks(network netip.Prefix) bool {
	if p.Network.IsValid() || p.Default {
		return false
	}
	return slices.ContainsFunc(p.Addresses, func(a netip.Prefix) bool { return network.Contains(a.Addr()) })
}

// Package checks describes the stateless checks of a bridge port: the decisions that depend only on one
// frame and on the port's configuration.
//
//	address.go    source addresses inside the cluster's ranges
//	ra.go         router advertisements
//	spoof.go      source MAC and IP addresses, including ARP and neighbour discovery
//	networks.go   the isolation of named networks
//	dhcp.go       DHCP on the port of a virtual machine
//	broadcast.go  broadcast to a port with a network policy
//	peers.go      packets that pass from the overlay into the host, and to the ports of peers
//	offers.go     packets that pass from a named network into a host that is not exposed there
//
// Each check is a [Chain] of rules over the fields in fields.go, and a frame must pass all checks of its
// port. [Port.Sent] and [Port.Received] list them. Package tcchecks renders the checks as tc programs, which
// survive "nft flush ruleset". Package nftchecks renders them as nftables rules, which work where a port
// cannot have a tc filter, and from which a restarted daemon reads its ports.
//
// All fields are at fixed offsets, so the result never depends on how the kernel parses a packet.
package checks

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// A Port is a bridge port and the checks that it needs. The device need not exist yet.
type Port struct {
	Name string
	// MAC and Addrs are the workload's own addresses. Spoof, Broadcast, PinMAC and IsHost require MAC.
	MAC   net.HardwareAddr
	Addrs []netip.Addr
	// Declared are the further subnets that Spoof and AddressRanges allow.
	Declared []netip.Prefix
	// AddressRanges, if not empty, turns on [Address]. Spoof makes it unnecessary.
	AddressRanges []netip.Prefix
	// These fields turn on the checks with the same names.
	Spoof, RA, DHCP, Broadcast bool

	// Range is the IPv4 range that contains all networks. If it is zero, Sent and Received ignore networks.
	Range netip.Prefix
	// Network is the IPv4 subnet of the port's named network, or zero for the default network.
	Network netip.Prefix
	// PinMAC limits a member to MAC instead of its network's whole block of MAC addresses.
	PinMAC bool
	// IsHost is set if the port leads to the host's own interface in Network. Network6 is the IPv6 subnet
	// of that interface, if it has one.
	IsHost   bool
	Network6 netip.Prefix
	// Unexposed turns on [Offers] if IsHost is set.
	Unexposed bool
	// IsBridge is set for the bridge's own interface, through which the host is in the default network.
	IsBridge bool

	// PeerPort, if not 0, turns on [PeerPorts] if IsHost or IsBridge is set. Exposed are the host's addresses on the bridge.
	PeerPort uint16
	Exposed  []netip.Prefix
}

// Sent returns the checks for the frames that the workload sends.
func (p Port) Sent() (list []Chain) {
	if p.DHCP {
		list = append(list, DHCP())
	}
	switch {
	case !p.Range.IsValid():
	case p.IsBridge:
		list = append(list, Outsider(p.Range))
	case p.Network.IsValid():
		list = append(list, ForgedQueries(), LLDP(), Member(p.Network))
	default:
		list = append(list, ForgedQueries(), Outsider(p.Range))
	}
	if p.IsBridge && p.PeerPort != 0 { // the ingress hook of a bridge sees the frames for the host
		list = append(list, PeerPorts(p.PeerPort, p.Exposed))
	}
	if p.PinMAC {
		list = append(list, PinMAC())
	}
	return append(list, p.Guards()...)
}

// Guards returns the checks at the end of Sent, which drop forged frames.
func (p Port) Guards() (list []Chain) {
	if p.RA {
		list = append(list, RA())
	}
	if len(p.AddressRanges) > 0 {
		list = append(list, Address(p.AddressRanges))
	}
	if p.Spoof {
		list = append(list, Spoof())
	}
	return list
}

// IsGuarded reports whether Guards returns any check.
func (p Port) IsGuarded() bool { return p.RA || p.Spoof || len(p.AddressRanges) > 0 }

// Received returns the checks for all frames that the workload receives. They do not include [Broadcast],
// which applies only to the frames that the bridge forwards.
func (p Port) Received() (list []Chain) {
	if p.DHCP {
		list = append(list, DHCP())
	}
	switch {
	case !p.Range.IsValid():
	case p.IsBridge: // the host's own frames never have the address of a member
	case p.IsHost:
		list = append(list, Member(p.Network), HostSources(p.Network, p.Network6))
	case p.Network.IsValid():
		list = append(list, Member(p.Network))
	default:
		list = append(list, Outsider(p.Range))
	}
	if p.IsHost && p.PeerPort != 0 {
		list = append(list, PeerPorts(p.PeerPort, nil))
	}
	if p.IsHost && p.Unexposed {
		list = append(list, Offers())
	}
	return list
}

// Check returns an error if the port's name or addresses are invalid.
func (p Port) Check() error {
	const maxName = 15 // IFNAMSIZ includes a zero byte
	needsMAC := p.Spoof || p.Broadcast || p.PinMAC || p.IsHost
	switch {
	case p.Name == "" || len(p.Name) > maxName:
		return fmt.Errorf("invalid interface name %q", p.Name)
	case (needsMAC || p.MAC != nil) && len(p.MAC) != 6:
		return fmt.Errorf("port %s: invalid Ethernet address %q", p.Name, p.MAC)
	case slices.ContainsFunc(p.Addrs, func(a netip.Addr) bool { return !a.IsValid() }):
		return fmt.Errorf("port %s: invalid address", p.Name)
	}
	return nil
}

// Equal reports whether all fields of two ports are equal.
func (p Port) Equal(q Port) bool {
	return p.Name == q.Name && bytes.Equal(p.MAC, q.MAC) && slices.Equal(p.Addrs, q.Addrs) &&
		slices.Equal(p.Declared, q.Declared) && slices.Equal(p.AddressRanges, q.AddressRanges) &&
		p.Spoof == q.Spoof && p.RA == q.RA && p.DHCP == q.DHCP && p.Broadcast == q.Broadcast &&
		p.Range == q.Range && p.Network == q.Network && p.PinMAC == q.PinMAC &&
		p.IsHost == q.IsHost && p.Unexposed == q.Unexposed && p.Network6 == q.Network6 && p.IsBridge == q.IsBridge &&
		p.PeerPort == q.PeerPort && slices.Equal(p.Exposed, q.Exposed)
}

// UplinkPrefixes start the names of the ports that lead to the overlay. These ports have no checks, because
// other hosts are trusted to have checked the frames that arrive there.
var UplinkPrefixes = []string{"vethwe-", "vxlan-"}

// IsUplink reports whether a bridge port leads to the overlay.
func IsUplink(name string) bool {
	return slices.ContainsFunc(UplinkPrefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

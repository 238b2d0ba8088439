// Package guest does the kernel's part when a virtual machine moves between hosts. [Ports] notices
// a guest's first frame and announces the guest, and [Gateways] keeps the addresses that lead to
// the local host wherever a guest runs.
package guest

import (
	"net"
	"net/netip"
)

// A Guest is a workload that may have run on another host before, usually a virtual machine.
type Guest struct {
	Port      string
	MAC       net.HardwareAddr
	Addresses []netip.Prefix
	Network   netip.Prefix // as in Gateway
	Gateway   netip.Addr   // its shared IPv4 gateway, or zero
}

// A Gateway is an address that several hosts have at once. Each host serves its own workloads there
// as gateway and resolver.
type Gateway struct {
	Addr    netip.Addr
	Network netip.Prefix // the IPv4 subnet of the named network, or zero for the default network
}

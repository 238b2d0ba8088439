package conflicts

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// An Interface connects a container of this host, or the host itself, to the overlay.
type Interface struct {
	ID    string // of the attachment
	NetNS string
	// Addrs are the addresses that the interface has now, and Assigned are the addresses that the daemon
	// gave it. Any other address in Addrs is a floating address.
	Addrs, Assigned []netip.Prefix
	// MAC returns the current MAC address, or zero if the interface is gone. It may make system calls.
	MAC func() overlay.MAC
	// Changed is when the daemon last changed Assigned, or zero if that is not known.
	Changed time.Time
	// FirstMAC is the address with which the interface was attached, or zero if that is not known.
	FirstMAC overlay.MAC
}

// Interfaces returns the function for [Config.Interfaces]. host returns the addresses of the bridge,
// table has all other interfaces, and actual returns the containers' current IPv4 addresses by port. A container is
// assumed to have the IPv6 addresses that it was given.
func Interfaces(
	bridge string, host func() []netip.Prefix, table *attach.Table, actual func() (map[string][]netip.Prefix, error),
) func() []Interface {
	lazy := func(read func() net.HardwareAddr) func() overlay.MAC {
		return sync.OnceValue(func() (m overlay.MAC) {
			copy(m[:], read())
			return m
		})
	}
	return func() []Interface {
		own := host()
		list := []Interface{{ID: overlayip.HostID, Addrs: own, Assigned: own, MAC: lazy(func() net.HardwareAddr { return device.BridgeAddr(bridge) })}}
		current, err := actual()
		for _, att := range table.List() {
			addrs, exists := current[att.Port]
			if err == nil && !exists {
				continue
			}
			for _, p := range att.Addresses {
				if p.Addr().Is6() || err != nil { // old kernels cannot list the addresses
					addrs = append(addrs, p)
				}
			}
			mac := lazy(func() net.HardwareAddr {
				mac, _ := device.PeerMAC(att.Port) // the container may have exited
				return mac
			})
			first, _ := overlay.ParseMAC(att.MAC) // it may be empty
			list = append(list, Interface{att.ID, att.Path(), addrs, att.Addresses, mac, table.Changed(att.ID), first})
		}
		return list
	}
}

// snapshot indexes the interfaces of this host.
type snapshot struct {
	list   []Interface
	byAddr map[netip.Addr][]*Interface
}

func newSnapshot(list []Interface) snapshot {
	s := snapshot{list, map[netip.Addr][]*Interface{}}
	for i := range list {
		for _, p := range list[i].Addrs {
			s.byAddr[p.Addr()] = append(s.byAddr[p.Addr()], &list[i])
		}
	}
	return s
}

// holder returns an interface that has addr and a MAC address other than except, or nil.
func (s snapshot) holder(addr netip.Addr, except overlay.MAC) *Interface {
	for _, i := range s.byAddr[addr] {
		if mac := i.MAC(); mac != except && mac != (overlay.MAC{}) {
			return i
		}
	}
	return nil
}

// sender returns the interface that has sent a claim, or nil. Usually that interface has the address, which saves
// asking the kernel about all other interfaces.
func (s snapshot) sender(c vswitch.Claim) *Interface {
	for _, i := range s.byAddr[c.Addr] {
		if i.MAC() == c.MAC {
			return i
		}
	}
	return s.find(func(i Interface) bool { return i.MAC() == c.MAC })
}

// find returns the first interface that matches, or nil.
func (s snapshot) find(match func(Interface) bool) *Interface {
	if i := slices.IndexFunc(s.list, match); i >= 0 {
		return &s.list[i]
	}
	return nil
}

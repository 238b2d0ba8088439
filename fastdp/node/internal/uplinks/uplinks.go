// Package uplinks finds the addresses and routes through which a host reaches the underlay.
package uplinks

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/sleeve"
)

// uplinksMaxAge is how long the list of uplinks is cached. Links ask for it on every probe during an
// outage, and listing the devices of a host with many containers takes milliseconds.
const uplinksMaxAge = 5 * time.Second

// Host implements sleeve.Uplinks for this host.
type Host struct {
	Bridge string // the overlay's own device

	mu     sync.Mutex
	cached []netip.Addr
	listed time.Time
	routes map[netip.Addr]netlink.Link // results of deviceTo
	routed time.Time                   // when routes was last cleared
}

var (
	_ sleeve.RoutedUplinks = (*Host)(nil)
	_ sleeve.VPNUplinks    = (*Host)(nil)
)

// Addrs implements sleeve.Uplinks.
func (u *Host) Addrs() []netip.Addr {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.listed) >= uplinksMaxAge {
		// After an error the list is incomplete, which only leaves fewer paths to try.
		links, _ := device.Links()
		addrs, _ := netlink.AddrList(nil, 0)
		u.cached, u.listed = uplinkAddrs(links, addrs, u.Bridge), time.Now()
	}
	return u.cached
}

// ViaOverlay reports whether the route to an address leads into the overlay network, as it does for
// another site's LAN behind a gateway on the overlay.
func (u *Host) ViaOverlay(addr netip.Addr) bool {
	l := u.deviceTo(addr)
	return l != nil && l.Attrs().Name == u.Bridge
}

// VPN returns the name of the device through which packets to addr leave if it is a tunnel, and otherwise "".
func (u *Host) VPN(addr netip.Addr) string {
	if l := u.deviceTo(addr); l != nil && isVPN(l) {
		return l.Attrs().Name
	}
	return ""
}

func isVPN(l netlink.Link) bool {
	kinds := []string{"tun", "tuntap", "wireguard", "ovpn", "ovpn-dco", "xfrm", "vti", "vti6", "vxlan", "geneve"}
	return slices.Contains(kinds, l.Type())
}

// deviceTo returns the device through which packets to addr leave, or nil if there is no route.
func (u *Host) deviceTo(addr netip.Addr) netlink.Link {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.routed) >= uplinksMaxAge {
		u.routes, u.routed = map[netip.Addr]netlink.Link{}, time.Now()
	}
	link, cached := u.routes[addr]
	if cached {
		return link
	}
	if routes, err := netlink.RouteGet(addr.AsSlice()); err == nil && len(routes) > 0 {
		link, _ = netlink.LinkByIndex(routes[0].LinkIndex) // nil if the device has just been deleted
	}
	u.routes[addr] = link
	return link
}

// uplinkAddrs returns the addresses of the devices that lead to other hosts. Dummy devices do not, nor
// do bridges without a physical port, such as docker0.
func uplinkAddrs(links []device.Link, addrs []netlink.Addr, bridge string) (list []netip.Addr) {
	physical := map[int]bool{} // by the index of a bridge
	for _, l := range links {
		if l.Kind == "device" || l.Kind == "bond" || l.Kind == "vlan" {
			physical[l.Master] = true
		}
	}
	const loopbackIndex = 1 // in every namespace
	uplink := map[int]bool{}
	for _, l := range links {
		local := l.Name == bridge || l.Index == loopbackIndex || l.Kind == "dummy" || l.Kind == "bridge" && !physical[l.Index]
		uplink[l.Index] = !local && l.Up
	}
	for _, a := range addrs {
		if addr, _ := netip.AddrFromSlice(a.IP); uplink[a.LinkIndex] && addr.Unmap().IsGlobalUnicast() {
			list = append(list, addr.Unmap())
		}
	}
	return list
}

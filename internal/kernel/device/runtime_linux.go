package device

import (
	"bytes"
	"errors"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// This file inspects and corrects an interface that a container runtime has configured after [Prepare].

// ContainerInterface returns the name of the container's end of a veth pair. The errors are those of [SetContainerMTU].
func ContainerInterface(netns, port string) (name string, err error) {
	err = atContainerEnd(netns, port, func(end netlink.Link) error {
		name = end.Attrs().Name
		return nil
	})
	return name, failed(err, "finding the interface behind %s", port)
}

var errDown = errors.New("the interface is not up yet")

// ReplaceMAC changes the MAC address of the container's end of a veth pair, and the IPv6 link-local address that
// the kernel has derived from it. It fails while the interface is down, because the runtime may still set another address.
func ReplaceMAC(netns, port string, mac net.HardwareAddr) error {
	return failed(atContainerEnd(netns, port, func(end netlink.Link) error {
		old := end.Attrs().HardwareAddr
		if end.Attrs().Flags&net.FlagUp == 0 {
			return errDown
		}
		if bytes.Equal(old, mac) {
			return nil
		}
		if err := netlink.LinkSetHardwareAddr(end, mac); err != nil {
			return err
		}
		if netlink.AddrDel(end, &netlink.Addr{IPNet: ipNet(linkLocalOf(old))}) != nil {
			return nil // the interface has no such address
		}
		_, err := addAddress(end, linkLocalOf(mac))
		return err
	}), "setting the MAC address of the container behind %s", port)
}

// linkLocalOf returns the link-local address with the modified EUI-64 of a MAC address (RFC 4291, appendix A).
func linkLocalOf(mac net.HardwareAddr) netip.Prefix {
	addr := [16]byte{0: 0xfe, 1: 0x80, 8: mac[0] ^ 2, 9: mac[1], 10: mac[2], 11: 0xff, 12: 0xfe, 13: mac[3], 14: mac[4], 15: mac[5]}
	return netip.PrefixFrom(netip.AddrFrom16(addr), 64)
}

// MulticastRoutes returns the destinations of a container's routes within 224.0.0.0/4.
func MulticastRoutes(netns string) (list []netip.Prefix, err error) {
	err = namespace.Do(netns, func() error {
		routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
		for _, r := range routes {
			if r.Dst != nil && multicast.Contains(prefixOf(r.Dst).Addr()) && prefixOf(r.Dst).Bits() >= multicast.Bits() {
				list = append(list, prefixOf(r.Dst))
			}
		}
		return err
	})
	return list, failed(err, "listing the multicast routes in %s", netns)
}

// AddFallbackMulticastRoute routes 224.0.0.0/4 via the container's end of a veth pair, with a metric that lets any
// other multicast route take precedence. It is no error if the route exists.
func AddFallbackMulticastRoute(netns, port string) error {
	return failed(atContainerEnd(netns, port, func(end netlink.Link) error {
		index := end.Attrs().Index
		err := netlink.RouteAdd(&netlink.Route{LinkIndex: index, Dst: ipNet(multicast), Scope: netlink.SCOPE_LINK, Priority: fallbackMetric + index})
		if errors.Is(err, unix.EEXIST) {
			return nil
		}
		return err
	}), "adding a route to %s in the container behind %s", multicast, port)
}

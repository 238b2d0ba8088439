package device

import (
	"bytes"
	"context"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// IPv6Enabled reports whether new devices in this network namespace get IPv6. It is false if the
// kernel lacks IPv6 or the administrator has disabled it.
func IPv6Enabled() bool {
	disabled, err := os.ReadFile("/proc/sys/net/ipv6/conf/default/disable_ipv6")
	return err == nil && string(bytes.TrimSpace(disabled)) == "0"
}

// prepareIPv6 enables IPv6 on a device, which Docker disables in containers without an IPv6 network.
func prepareIPv6(device string) {
	skipDAD(device)
	sysctl("ipv6/conf", device, "disable_ipv6", "0")
	hasten("ipv6/neigh", device)
}

func familyOf(addr netip.Addr) int {
	if addr.Is6() {
		return netlink.FAMILY_V6
	}
	return netlink.FAMILY_V4
}

// Addresses6 lists the static IPv6 addresses of a device. It omits link-local addresses and addresses
// that expire, such as those from router advertisements.
func Addresses6(device string) ([]netip.Prefix, error) {
	return listOf(device, "addresses", addresses6)
}

// ContainerAddresses6 is like [Addresses6] for the other end of a port in a container.
func ContainerAddresses6(netns, port string) (addrs []netip.Prefix, err error) {
	err = atContainerEnd(netns, port, func(containerEnd netlink.Link) (err error) {
		addrs, err = addresses6(containerEnd)
		return err
	})
	return addrs, failed(err, "listing the addresses of the container behind %s", port)
}

func addresses6(link netlink.Link) (out []netip.Prefix, err error) {
	list, err := dumpAddresses(link.Attrs().Index, unix.AF_INET6)
	for _, a := range slices.Backward(list) { // the kernel lists the newest address first
		if unicast6(a.prefix.Addr()) && a.permanent {
			out = append(out, a.prefix)
		}
	}
	return out, err
}

// awaitIPv6 waits until a device can use the IPv6 addresses among addrs, for at most portWait. Even
// without duplicate address detection, the kernel adds the local route of an address, and the
// multicast route of a device that has just come up, in the background.
func awaitIPv6(ctx context.Context, link netlink.Link, addrs []netip.Prefix) {
	await(ctx, func() bool { return readyIPv6(link, addrs) })
}

// readyIPv6 looks in all tables, because a kernel without CONFIG_IPV6_MULTIPLE_TABLES has no table "local".
func readyIPv6(link netlink.Link, addrs []netip.Prefix) bool {
	filter := &netlink.Route{Table: unix.RT_TABLE_UNSPEC, LinkIndex: link.Attrs().Index}
	routes, _ := netlink.RouteListFiltered(netlink.FAMILY_V6, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_OIF) // the caller retries
	local := map[netip.Addr]bool{}
	multicast := false
	for _, r := range routes {
		switch dst := destination(r); {
		case r.Type == unix.RTN_LOCAL:
			local[dst.Addr()] = true
		case dst == multicast6:
			multicast = true
		}
	}
	return multicast && !slices.ContainsFunc(addrs, func(p netip.Prefix) bool { return is6(p) && !local[p.Addr()] })
}

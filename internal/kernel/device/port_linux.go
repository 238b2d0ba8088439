package device

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// PortOf returns the name of the host's end of the veth pair whose other end is the interface iface of a container, "" if the
// container has no such interface. The error wraps [ErrWrongKind] if the interface is not connected to the bridge; the name is
// returned as well if its other end is on this host. Other errors are those of [Attach].
func PortOf(netns, iface, bridge string) (string, error) {
	if err := CheckNames(iface); err != nil {
		return "", err
	}
	ns, err := namespace.OpenContainer(netns)
	if err != nil {
		return "", err
	}
	defer ns.Close()
	host, err := hostEnd(ns, iface)
	if errors.Is(err, ErrNoDevice) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	br, err := linkByName(bridge)
	if err != nil {
		return host.Attrs().Name, failed(err, "bridge %s", bridge)
	}
	return host.Attrs().Name, joined(iface, host, br)
}

// hostEnd returns the host's end of the veth pair whose other end is the interface iface in a namespace. The error wraps
// ErrNoDevice if that does not exist.
func hostEnd(n *namespace.Handle, iface string) (netlink.Link, error) {
	var containerEnd netlink.Link
	err := n.Do(func() (err error) {
		containerEnd, err = linkOfType(iface, "veth")
		return err
	})
	if err != nil {
		return nil, err
	}
	host, err := netlink.LinkByIndex(containerEnd.Attrs().ParentIndex)
	if err != nil || !paired(containerEnd, host) {
		return nil, failed(ErrWrongKind, "%s does not lead to this host", iface)
	}
	return host, nil
}

// joined returns an error if the host's end of a container's interface is not a port of the bridge.
func joined(iface string, host, bridge netlink.Link) error {
	if host.Attrs().MasterIndex != bridge.Attrs().Index {
		return failed(ErrWrongKind, "%s does not lead to %s", iface, bridge.Attrs().Name)
	}
	return nil
}

// SetContainerMTU sets the MTU in bytes of the container's end of a veth pair, even if that was renamed. port is the name of the
// host's end. The error wraps [ErrNoDevice] if the other end is not in the namespace.
func SetContainerMTU(netns, port string, mtu int) error {
	return failed(atContainerEnd(netns, port, func(end netlink.Link) error { return netlink.LinkSetMTU(end, mtu) }),
		"setting the MTU of the container behind %s to %d", port, mtu)
}

// RemoveContainerAddress removes an address from the container's end of a veth pair. The errors are those of [SetContainerMTU]. It
// is no error if the interface does not have the address.
func RemoveContainerAddress(netns, port string, addr netip.Prefix) error {
	if err := CheckAddresses(addr); err != nil {
		return err
	}
	return failed(atContainerEnd(netns, port, func(end netlink.Link) error { return removeAddress(end, addr) }),
		"removing %s from the container behind %s", addr, port)
}

// atContainerEnd calls f in the namespace with the other end of a port.
func atContainerEnd(netns, port string, f func(netlink.Link) error) error {
	host, err := linkByName(port)
	if err != nil {
		return err
	}
	ns, err := namespace.OpenContainer(netns)
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(func() error {
		containerEnd, err := netlink.LinkByIndex(host.Attrs().ParentIndex)
		if err != nil || !paired(containerEnd, host) {
			return ErrNoDevice
		}
		return f(containerEnd)
	})
}

// Ports returns the names of the host's ends of all veth pairs to a container. The errors are those of [namespace.Open], and
// [namespace.ErrOwn].
func Ports(netns string) ([]string, error) {
	ns, err := namespace.OpenContainer(netns)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	var containerEnds []netlink.Link
	err = ns.Do(func() (err error) {
		containerEnds, err = complete(netlink.LinkList)
		return err
	})
	if err != nil {
		return nil, failed(err, "listing the network devices of %s", netns)
	}
	var names []string
	for _, containerEnd := range containerEnds {
		if containerEnd.Type() != "veth" {
			continue
		}
		if host, err := netlink.LinkByIndex(containerEnd.Attrs().ParentIndex); err == nil && paired(containerEnd, host) {
			names = append(names, host.Attrs().Name)
		}
	}
	return names, nil
}

// Exits returns the names of a container's interfaces that lead out of its namespace, except those whose other end is one
// of the given ports of this host. It also skips the containers and virtual machines on the container's own bridges.
func Exits(netns string, ports []string) (names []string, err error) {
	ns, err := namespace.OpenContainer(netns)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	var links []netlink.Link
	err = ns.Do(func() (err error) {
		links, err = complete(netlink.LinkList)
		return err
	})
	if err != nil {
		return nil, failed(err, "listing the network devices of %s", netns)
	}
	for _, link := range links {
		// A TAP device may belong to a program outside the namespace, such as slirp4netns or pasta.
		a, tap := link.Attrs(), isTAP(link)
		leadsOut := a.NetNsID >= 0 || tap || link.Type() == "device" && a.Flags&net.FlagLoopback == 0
		if !leadsOut {
			continue
		}
		host, err := LookupIndex(a.ParentIndex)
		toHost := err == nil && link.Type() == "veth" && host.Peer == a.Index
		nested := a.MasterIndex != 0 && !toHost && (tap || link.Type() == "veth")
		if nested || toHost && slices.Contains(ports, host.Name) {
			continue
		}
		names = append(names, a.Name)
	}
	return names, nil
}

func isTAP(link netlink.Link) bool {
	tuntap, ok := link.(*netlink.Tuntap)
	return ok && tuntap.Mode == netlink.TUNTAP_MODE_TAP
}

package device

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/packet/neighbour"
)

// AddAddress adds an address to a device and announces it to neighbours. If the device has the address, it only restores a
// missing route to the subnet, which the kernel adds with the address.
func AddAddress(device string, addr netip.Prefix) (done Changes, err error) {
	if err := CheckAddresses(addr); err != nil {
		return nil, err
	}
	link, err := linkByName(device)
	if err != nil {
		return nil, failed(err, "device %s", device)
	}
	if is6(addr) {
		prepareIPv6(device)
	}
	added, err := addMarkedAddress(link, addr)
	if err != nil {
		return nil, failed(err, "adding %s to %s", addr, device)
	}
	if added {
		_ = announce(link, addr.Addr()) // without it, neighbours learn the address a little later
		return Changes{"address " + addr.String()}, nil
	}
	routed, err := addSubnetRoute(link, addr)
	if routed {
		done = Changes{"route to " + addr.Masked().String()}
	}
	return done, failed(err, "adding the route to %s via %s", addr.Masked(), device)
}

// RemoveAddress removes an address from a device. It is no error if the device does not have the address.
func RemoveAddress(device string, addr netip.Prefix) error {
	if err := CheckAddresses(addr); err != nil {
		return err
	}
	link, err := linkByName(device)
	if errors.Is(err, ErrNoDevice) {
		return nil
	}
	if err == nil {
		err = removeAddress(link, addr)
	}
	return failed(err, "removing %s from %s", addr, device)
}

// Addresses lists the IPv4 addresses of a device.
func Addresses(device string) ([]netip.Prefix, error) { return listOf(device, "addresses", addresses) }

// listOf calls list for the device with a name, and adds what it lists to the error.
func listOf[T any](device, what string, list func(netlink.Link) ([]T, error)) ([]T, error) {
	link, err := linkByName(device)
	if err != nil {
		return nil, failed(err, "device %s", device)
	}
	found, err := list(link)
	return found, failed(err, "listing the %s of %s", what, device)
}

func addAddress(link netlink.Link, addr netip.Prefix) (added bool, err error) {
	request := &netlink.Addr{IPNet: ipNet(addr)}
	if is6(addr) {
		request.Flags = unix.IFA_F_NODAD // the allocator keeps addresses unique
	}
	err = netlink.AddrAdd(link, request)
	if errors.Is(err, unix.EEXIST) {
		return false, nil
	}
	return err == nil, err
}

// removeAddress removes one address. With the first address of a subnet, the kernel may remove the other addresses in it.
// removeAddress sets promote_secondaries to prevent that, and restores the addresses where this fails.
func removeAddress(link netlink.Link, addr netip.Prefix) error {
	before, err := addresses(link)
	if err != nil {
		return err
	}
	sysctl("ipv4/conf", link.Attrs().Name, "promote_secondaries", "1")
	err = netlink.AddrDel(link, &netlink.Addr{IPNet: ipNet(addr)})
	if errors.Is(err, unix.EADDRNOTAVAIL) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, other := range before {
		if other == addr {
			continue
		}
		if _, err := addAddress(link, other); err != nil {
			return err
		}
	}
	return nil
}

func addresses(link netlink.Link) (out []netip.Prefix, err error) {
	list, err := dumpAddresses(link.Attrs().Index, unix.AF_INET)
	for _, a := range list {
		out = append(out, a.prefix)
	}
	return out, err
}

// prefixOf is the inverse of ipNet.
func prefixOf(n *net.IPNet) netip.Prefix {
	addr, _ := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(addr.Unmap(), bits)
}

// ipNet converts a prefix; unlike [netip.Prefix.Masked] it keeps the host part.
func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// announce sends a gratuitous ARP request (RFC 5227 section 3) or an unsolicited neighbour
// advertisement, so that neighbours update the MAC address in their caches.
func announce(link netlink.Link, addr netip.Addr) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	// The kernel makes the closing thread sleep for an RCU grace period, which takes longer than the rest of an attach.
	// Sendto has passed the frame on by then, so there is nothing to wait for.
	defer func() { go unix.Close(fd) }()
	to := &unix.SockaddrLinklayer{
		Protocol: htons(unix.ETH_P_ARP),
		Ifindex:  link.Attrs().Index,
		Halen:    6,
		Addr:     [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
	}
	if addr.Is6() {
		to.Protocol, to.Addr = htons(unix.ETH_P_IPV6), [8]byte{0x33, 0x33, 0, 0, 0, 1}
		return unix.Sendto(fd, neighbour.Advertisement(link.Attrs().HardwareAddr, addr), 0, to)
	}
	return unix.Sendto(fd, neighbour.ARPRequest(link.Attrs().HardwareAddr, addr, addr), 0, to)
}

func htons(v uint16) uint16 { return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, v)) }

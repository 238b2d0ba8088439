package device

import (
	"net"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nlenc"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// HiddenContainers describes the containers behind those ports that [ContainersBehind] has not found. A process in a
// container may have no path to their namespaces, but the kernel still reports the other end of each veth pair.
// The results have neither NetNS nor PID.
//
// It omits containers that have exited, and all containers before Linux 4.20.
func HiddenContainers(ports []Link, found []Container) (list []Container) {
	visible := map[string]bool{}
	for _, c := range found {
		visible[c.Port] = true
	}

	// Without strict checks, the kernel would ignore the namespace, and list the host's addresses.
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Strict: true})
	if err != nil {
		return nil
	}
	defer conn.Close()

	for _, port := range ports {
		if port.Kind != "veth" || port.PeerNetNS < 0 || visible[port.Name] {
			continue
		}
		if c, err := readHidden(conn, port); err == nil {
			list = append(list, c)
		}
	}
	return list
}

func readHidden(conn *netlink.Conn, port Link) (Container, error) {
	c := Container{Port: port.Name}
	id := nlenc.Int32Bytes(int32(port.PeerNetNS))

	links, err := nlmsg.Request(conn, unix.RTM_GETLINK, 0,
		nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, port.Peer), nlmsg.Attr(unix.IFLA_TARGET_NETNSID, id))
	if err != nil {
		return c, err
	}
	for _, m := range links {
		attrs := nlmsg.After(unix.SizeofIfInfomsg, m.Data)
		c.Interface = attrs.Get(unix.IFLA_IFNAME).Text()
		c.MAC = net.HardwareAddr(attrs.Get(unix.IFLA_ADDRESS)).String()
		c.MTU = attrs.Get(unix.IFLA_MTU).Int()
	}

	if c.Addresses, err = hiddenAddresses(conn, port, unix.AF_INET); err != nil {
		return c, err
	}
	c.Addresses6, err = hiddenAddresses(conn, port, unix.AF_INET6)
	slices.Reverse(c.Addresses6) // the kernel lists the newest address first
	return c, err
}

// hiddenAddresses returns the same addresses of a port's other end as [addresses] or [addresses6] would.
func hiddenAddresses(conn *netlink.Conn, port Link, family byte) (list []netip.Prefix, err error) {
	if family == unix.AF_INET6 && !IPv6Enabled() {
		return nil, nil
	}

	replies, err := nlmsg.Request(conn, unix.RTM_GETADDR, netlink.Dump, nlmsg.Header(unix.SizeofIfAddrmsg, family, port.Peer),
		nlmsg.Attr(unix.IFA_TARGET_NETNSID, nlenc.Int32Bytes(int32(port.PeerNetNS))))
	for _, m := range replies {
		// IFA_ADDRESS is the address of the link's far end if IFA_LOCAL is present.
		attrs := nlmsg.After(unix.SizeofIfAddrmsg, m.Data)
		raw := attrs.Get(unix.IFA_LOCAL)
		if raw == nil {
			raw = attrs.Get(unix.IFA_ADDRESS)
		}
		addr, ok := netip.AddrFromSlice(raw)
		if !ok || m.Data[0] != family {
			continue
		}

		bits, flags := m.Data[1], m.Data[2]
		if addr.Is4() || (unicast6(addr) && flags&unix.IFA_F_PERMANENT != 0) {
			list = append(list, netip.PrefixFrom(addr, int(bits)))
		}
	}
	return list, err
}

package device

import (
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// A deviceAddr is an address of a device.
type deviceAddr struct {
	prefix    netip.Prefix
	permanent bool
}

// dumpAddresses returns the addresses of one device in the kernel's order. It lets the kernel select
// the device, because a dump of all addresses visits every port of the host.
func dumpAddresses(index int, family byte) ([]deviceAddr, error) {
	c, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	_ = c.SetOption(netlink.GetStrictCheck, true) // without it, the kernel sends the other devices too

	return complete(func() (list []deviceAddr, err error) {
		messages, err := nlmsg.Request(c, unix.RTM_GETADDR, netlink.Dump, nlmsg.Header(unix.SizeofIfAddrmsg, family, index))
		for _, m := range messages {
			if m.Header.Flags&netlink.DumpInterrupted != 0 {
				return nil, errDumpInterrupted
			}
			// A kernel without IPv6 responds with the addresses of all families.
			if len(m.Data) >= unix.SizeofIfAddrmsg && m.Data[0] == family && nlmsg.Index(m.Data) == index {
				list = append(list, decodeAddress(m.Data))
			}
		}
		return list, err
	})
}

// decodeAddress decodes a complete struct ifaddrmsg and its attributes.
func decodeAddress(data []byte) deviceAddr {
	const lengthAt, flagsAt = 1, 2

	attrs := nlmsg.After(unix.SizeofIfAddrmsg, data)
	addr, _ := netip.AddrFromSlice(attrs.Get(unix.IFA_ADDRESS))
	prefix := netip.PrefixFrom(addr, int(data[lengthAt]))

	// On a point-to-point link, IFA_ADDRESS and the prefix length describe the peer.
	if local, ok := netip.AddrFromSlice(attrs.Get(unix.IFA_LOCAL)); ok && local != addr {
		prefix = netip.PrefixFrom(local, local.BitLen())
	}
	return deviceAddr{prefix: prefix, permanent: data[flagsAt]&unix.IFA_F_PERMANENT != 0}
}

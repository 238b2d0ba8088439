package device

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Since Linux 5.18, an address can carry the number of the program that has added it. Older kernels ignore
// the attribute. Package netlink does not know it, so this file writes its own requests.
const (
	ifaProto    = 11 // IFA_PROTO
	addressMark = 111
)

// addMarkedAddress is like addAddress, but lets MarkedAddresses find the address.
func addMarkedAddress(link netlink.Link, addr netip.Prefix) (added bool, err error) {
	header := nl.NewIfAddrmsg(unix.AF_INET)
	header.Index = uint32(link.Attrs().Index)
	header.Prefixlen = uint8(addr.Bits())
	if is6(addr) {
		header.Family = unix.AF_INET6
		header.Flags = unix.IFA_F_NODAD // the allocator keeps addresses unique
	}

	request := nl.NewNetlinkRequest(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_EXCL|unix.NLM_F_ACK)
	request.AddData(header)
	request.AddData(nl.NewRtAttr(unix.IFA_LOCAL, addr.Addr().AsSlice()))
	request.AddData(nl.NewRtAttr(ifaProto, []byte{addressMark}))
	if !is6(addr) && addr.Bits() < 31 { // RFC 3021
		broadcast := binary.BigEndian.Uint32(addr.Addr().AsSlice()) | ^uint32(0)>>addr.Bits()
		request.AddData(nl.NewRtAttr(unix.IFA_BROADCAST, binary.BigEndian.AppendUint32(nil, broadcast)))
	}

	_, err = request.Execute(unix.NETLINK_ROUTE, 0)
	if errors.Is(err, unix.EEXIST) {
		return false, nil
	}
	return err == nil, err
}

// MarkedAddresses lists the addresses that [AddAddress] has put on a device, in any process. Before
// Linux 5.18, the list is empty.
func MarkedAddresses(device string) ([]netip.Prefix, error) {
	return listOf(device, "addresses", markedAddresses)
}

func markedAddresses(link netlink.Link) (list []netip.Prefix, err error) {
	messages, err := complete(func() ([][]byte, error) {
		request := nl.NewNetlinkRequest(unix.RTM_GETADDR, unix.NLM_F_DUMP)
		request.AddData(nl.NewIfAddrmsg(unix.AF_UNSPEC))
		return request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWADDR)
	})
	if err != nil {
		return nil, err
	}

	for _, m := range messages {
		header := nl.DeserializeIfAddrmsg(m)
		if int(header.Index) != link.Attrs().Index {
			continue
		}

		attrs, err := nl.ParseRouteAttrAsMap(m[header.Len():])
		if err != nil {
			return nil, err
		}
		addr, ok := netip.AddrFromSlice(attrs[unix.IFA_ADDRESS].Value)
		if mark := attrs[ifaProto].Value; ok && len(mark) == 1 && mark[0] == addressMark {
			list = append(list, netip.PrefixFrom(addr, int(header.Prefixlen)))
		}
	}
	return list, nil
}

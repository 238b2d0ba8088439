package device

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// The functions in this file do not use the netlink library, which makes the kernel add up the statistics of
// every device and then decodes all attributes. A node lists the devices a dozen times while it starts, and
// looks up each port.

const (
	// skipStatistics is RTEXT_FILTER_SKIP_STATS.
	skipStatistics = 1 << 3
	// A response has at most 32 KiB, unless the description of a single device is longer.
	linkBuffer = 32 << 10
	// oneLinkBuffer is enough for a device with a few alternative names.
	oneLinkBuffer = 4 << 10
)

// Links lists the network devices of this host.
func Links() ([]Link, error) {
	list, err := complete(func() ([]Link, error) { return requestLinks(unix.NLM_F_DUMP, 0, nil, linkBuffer) })
	if err != nil {
		return nil, failed(err, "listing network devices")
	}
	return list, nil
}

// Lookup describes one network device. The error wraps [ErrNoDevice] if it does not exist.
func Lookup(name string) (Link, error) {
	var kind uint16 = unix.IFLA_IFNAME
	if len(name) >= unix.IFNAMSIZ {
		kind = unix.IFLA_ALT_IFNAME
	}
	l, err := requestLink(0, nlmsg.Attr(kind, []byte(name), []byte{0}))
	if kind == unix.IFLA_ALT_IFNAME && (errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ERANGE)) {
		err = ErrNoDevice // the name is too long for this kernel
	}
	return l, failed(err, "device %s", name)
}

// LookupIndex is like [Lookup] for the index of a device.
func LookupIndex(index int) (Link, error) {
	l, err := requestLink(index, nil)
	return l, failed(err, "device number %d", index)
}

func requestLink(index int, attrs []byte) (Link, error) {
	list, err := requestLinks(0, index, attrs, oneLinkBuffer)
	switch {
	case errors.Is(err, unix.ENODEV), err == nil && len(list) == 0:
		return Link{}, ErrNoDevice
	case err != nil:
		return Link{}, err
	}
	return list[0], nil
}

// requestLinks sends RTM_GETLINK in the calling thread's namespace. The kernel prepares each response during
// the system call that asks for it, so there is no need for a deadline.
func requestLinks(flags uint16, index int, attrs []byte, bufferSize int) (list []Link, err error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	filter := nlmsg.Attr(unix.IFLA_EXT_MASK, binary.NativeEndian.AppendUint32(nil, skipStatistics))
	request := slices.Concat(make([]byte, unix.NLMSG_HDRLEN), nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, index), filter, attrs)
	binary.NativeEndian.PutUint32(request, uint32(len(request)))
	binary.NativeEndian.PutUint16(request[4:], unix.RTM_GETLINK)
	binary.NativeEndian.PutUint16(request[6:], unix.NLM_F_REQUEST|flags)
	if err := unix.Sendto(fd, request, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return nil, err
	}
	buffer := make([]byte, bufferSize)
	for {
		size, _, err := unix.Recvfrom(fd, buffer, unix.MSG_TRUNC)
		if err != nil {
			return nil, err
		}
		if size > len(buffer) {
			return requestLinks(flags, index, attrs, size) // the response is lost
		}
		var done bool
		if list, done, err = appendLinks(list, buffer[:size]); done || err != nil {
			return list, err
		}
	}
}

// appendLinks decodes a response to RTM_GETLINK, and reports whether it is the last response.
func appendLinks(list []Link, response []byte) (_ []Link, done bool, err error) {
	if len(response)%unix.NLMSG_ALIGNTO != 0 {
		return nil, true, unix.EBADMSG
	}
	messages, err := syscall.ParseNetlinkMessage(response)
	if err != nil {
		return nil, true, err
	}
	for _, m := range messages {
		switch kind := m.Header.Type; {
		case m.Header.Flags&unix.NLM_F_DUMP_INTR != 0:
			return nil, true, netlink.ErrDumpInterrupted
		case kind == unix.NLMSG_DONE, kind == unix.NLMSG_ERROR:
			if code := nlmsg.Value(m.Data).Int(); code < 0 {
				return nil, true, unix.Errno(-code)
			}
			return list, true, nil
		case kind == unix.RTM_NEWLINK:
			list = append(list, decodeLink(m.Data))
			done = m.Header.Flags&unix.NLM_F_MULTI == 0
		}
	}
	return list, done, nil
}

// decodeLink decodes a struct ifinfomsg and its attributes. The result is the same as from describe.
func decodeLink(payload []byte) Link {
	const flagsOffset = 8
	l := Link{Index: nlmsg.Index(payload), Up: nlmsg.After(flagsOffset, payload).Int()&unix.IFF_UP != 0}
	peer, peerNetNS := 0, -1
	for kind, value := range nlmsg.After(unix.SizeofIfInfomsg, payload).All() {
		switch kind {
		case unix.IFLA_IFNAME:
			l.Name = value.Text()
		case unix.IFLA_IFALIAS:
			l.Alias = value.Text()
		case unix.IFLA_ADDRESS:
			if bytes.Count(value, []byte{0}) < len(value) {
				l.MAC = bytes.Clone(value)
			}
		case unix.IFLA_MTU:
			l.MTU = value.Int()
		case unix.IFLA_MASTER:
			l.Master = value.Int()
		case unix.IFLA_LINK:
			peer = value.Int()
		case unix.IFLA_LINK_NETNSID:
			peerNetNS = value.Int()
		case unix.IFLA_LINKINFO:
			l.Kind = value.Get(unix.IFLA_INFO_KIND).Text()
		}
	}
	l.Kind = cmp.Or(l.Kind, "device")
	switch l.Kind {
	case "tun":
		l.Kind = "tuntap"
	case "veth":
		l.Peer, l.PeerNetNS = peer, peerNetNS
	}
	return l
}

package udp

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// controlLen is the room for the control messages of a datagram: its local address, the size of its segments, and its traffic
// class.
const (
	sourceLen  = (unix.SizeofCmsghdr + unix.SizeofInet6Pktinfo + 7) &^ 7
	numberLen  = (unix.SizeofCmsghdr + 4 + 7) &^ 7
	controlLen = sourceLen + 2*numberLen
)

// putSource writes the control message that sets the source address of a datagram, and returns its
// length. It writes nothing if local is zero or its address family differs from remote's.
func putSource(b []byte, local, remote netip.Addr) int {
	if !local.IsValid() || local.Is4() != remote.Is4() {
		return 0
	}
	h := (*unix.Cmsghdr)(unsafe.Pointer(unsafe.SliceData(b)))
	data := unsafe.Pointer(&b[unix.CmsgLen(0)])
	if local.Is4() {
		h.Level, h.Type = unix.IPPROTO_IP, unix.IP_PKTINFO
		h.SetLen(unix.CmsgLen(unix.SizeofInet4Pktinfo))
		*(*unix.Inet4Pktinfo)(data) = unix.Inet4Pktinfo{Spec_dst: local.As4()}
		return unix.CmsgSpace(unix.SizeofInet4Pktinfo)
	}
	h.Level, h.Type = unix.IPPROTO_IPV6, unix.IPV6_PKTINFO
	h.SetLen(unix.CmsgLen(unix.SizeofInet6Pktinfo))
	*(*unix.Inet6Pktinfo)(data) = unix.Inet6Pktinfo{Addr: local.As16(), Ifindex: scopeID(local)}
	return unix.CmsgSpace(unix.SizeofInet6Pktinfo)
}

// putNumber writes a control message with a number of 2 or 4 bytes, and returns its length.
func putNumber(b []byte, level, kind int32, value, size int) int {
	h := (*unix.Cmsghdr)(unsafe.Pointer(unsafe.SliceData(b)))
	h.Level, h.Type = level, kind
	h.SetLen(unix.CmsgLen(size))
	if data := unsafe.Pointer(&b[unix.CmsgLen(0)]); size == 2 {
		*(*uint16)(data) = uint16(value)
	} else {
		*(*int32)(data) = int32(value)
	}
	return unix.CmsgSpace(size)
}

// putClass writes the control message that sets the traffic class of a datagram. It returns its length, 0 for class 0.
func putClass(b []byte, class uint8, remote netip.Addr) int {
	switch {
	case class == 0:
		return 0
	case remote.Unmap().Is4():
		return putNumber(b, unix.IPPROTO_IP, unix.IP_TOS, int(class), 4)
	default:
		return putNumber(b, unix.IPPROTO_IPV6, unix.IPV6_TCLASS, int(class), 4)
	}
}

// parseControl returns the GRO segment size, the traffic class and the destination address from the
// control messages of a received message. segment is 0 if the message is a single datagram.
func parseControl(b []byte) (segment int, class uint8, local netip.Addr) {
	for len(b) >= unix.CmsgLen(0) {
		h := (*unix.Cmsghdr)(unsafe.Pointer(unsafe.SliceData(b)))
		if uint64(h.Len) < uint64(unix.CmsgLen(0)) || uint64(h.Len) > uint64(len(b)) {
			break
		}
		data := b[unix.CmsgLen(0):h.Len]
		switch {
		case h.Level == unix.SOL_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			segment = int(int32(binary.NativeEndian.Uint32(data)))
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_TOS && len(data) >= 1:
			class = data[0]
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_TCLASS && len(data) >= 4:
			class = uint8(binary.NativeEndian.Uint32(data))
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			local = netip.AddrFrom4((*unix.Inet4Pktinfo)(unsafe.Pointer(&data[0])).Addr)
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			local = netip.AddrFrom16((*unix.Inet6Pktinfo)(unsafe.Pointer(&data[0])).Addr).Unmap()
		}
		b = b[min(unix.CmsgSpace(len(data)), len(b)):]
	}
	return segment, class, local
}

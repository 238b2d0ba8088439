package check

import (
	"context"
	"encoding/binary"
	"net/netip"
	"os"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/snapshot"
)

// arrivals captures the headers of tunnel packets as they enter the host's IP stack, which is after GRO. The
// packets are still ESP there, unless the offload has decrypted them. Nothing reads the socket until the
// end of the check, so the kernel copies only the first few packets, however busy the host is.
//
// A nil *arrivals has observed nothing.
type arrivals struct {
	file   *os.File
	header ipHeader
}

// ipHeader describes the header of an IP version. Tunnel packets have no options or extension headers.
type ipHeader struct {
	etherType            uint16
	protocolAt, sourceAt uint32
	addrLen, length      uint32
}

var ipHeaders = map[ipVersion]ipHeader{
	4: {etherType: unix.ETH_P_IP, protocolAt: 9, sourceAt: 12, addrLen: 4, length: 20},
	6: {etherType: unix.ETH_P_IPV6, protocolAt: 6, sourceAt: 8, addrLen: 16, length: 40},
}

// captureArrivals starts to capture the packets that are ESP, or UDP to a port. It returns nil if it may not.
func captureArrivals(version ipVersion, port uint16) *arrivals {
	const destinationPortAt = 2
	h := ipHeaders[version]
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: h.protocolAt, Size: 1},
		bpf.JumpIf{Val: unix.IPPROTO_ESP, SkipTrue: 3},
		bpf.JumpIf{Val: unix.IPPROTO_UDP, SkipFalse: 3},
		bpf.LoadAbsolute{Off: h.length + destinationPortAt, Size: 2},
		bpf.JumpIf{Val: uint32(port), SkipFalse: 1},
		bpf.RetConstant{Val: h.length},
		bpf.RetConstant{},
	})
	if err != nil {
		return nil
	}

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	a := &arrivals{file: os.NewFile(uintptr(fd), "packet socket"), header: h}

	// The socket receives nothing until it is bound, so no packet gets past the filter.
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: (*unix.SockFilter)(unsafe.Pointer(&filter[0]))}
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program)
	if err == nil {
		protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, h.etherType))
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol})
	}
	if err != nil {
		a.close()
		return nil
	}
	return a
}

// reception judges by the first packet from one of the tunnels. If there is none yet, it waits for the given time.
func (a *arrivals) reception(ctx context.Context, tunnels []snapshot.Tunnel, wait time.Duration) reception {
	if a == nil {
		return notObserved
	}

	// After its deadline, a read fails even if a packet is waiting.
	const readTime = 100 * time.Millisecond
	if end, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(end))
	}
	_ = a.file.SetReadDeadline(time.Now().Add(max(wait, readTime)))

	h := a.header
	packet := make([]byte, h.length)
	for {
		if _, err := a.file.Read(packet); err != nil {
			return notObserved
		}

		source, _ := netip.AddrFromSlice(packet[h.sourceAt:][:h.addrLen])
		if !slices.ContainsFunc(tunnels, func(t snapshot.Tunnel) bool { return t.Remote == source }) {
			continue // another VPN, or an unencrypted tunnel in a trusted subnet
		}
		if packet[h.protocolAt] == unix.IPPROTO_ESP {
			return inIPStack
		}
		return inGRO
	}
}

func (a *arrivals) close() {
	if a != nil {
		_ = a.file.Close()
	}
}

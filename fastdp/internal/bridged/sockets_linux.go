package bridged

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	maxPacket     = 1<<16 + 128 // a GSO packet with its outer headers
	receiveBuffer = 4 << 20     // bytes; holds the bursts of a relayed TCP stream
	vnetHeader    = 10          // struct virtio_net_hdr
)

// Classic BPF.

var (
	loadPacketType = unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0xfffff000 + 4}  // SKF_AD_OFF + SKF_AD_PKTTYPE
	loadMark       = unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0xfffff000 + 20} // SKF_AD_OFF + SKF_AD_MARK
)

func ret(v uint32) unix.SockFilter { return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: v} }

// jumpIf compares the accumulator with v. then and otherwise are the numbers of instructions to
// skip if they are equal or different.
func jumpIf(v uint32, then, otherwise uint8) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: v, Jt: then, Jf: otherwise}
}

// probeFilter accepts marked frames whose destination address starts with four zero bytes.
var probeFilter = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, jumpIf(0, 0, 3), loadMark, jumpIf(Mark, 0, 1), ret(maxPacket), ret(0),
}

// packetFilter accepts unmarked datagrams to the ports. Only IPv4 raw sockets get the IP header.
func packetFilter(family int, ports []uint16) []unix.SockFilter {
	skipHeader := unix.SockFilter{Code: unix.BPF_LDX | unix.BPF_IMM}
	if family == unix.AF_INET {
		skipHeader.Code = unix.BPF_LDX | unix.BPF_B | unix.BPF_MSH
	}
	program := []unix.SockFilter{loadMark, jumpIf(Mark, 0, 1), ret(0), skipHeader, {Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: portAt}}
	for _, port := range ports {
		program = append(program, jumpIf(uint32(port), 0, 1), ret(maxPacket))
	}
	return append(program, ret(0))
}

func attachFilter(fd int, program []unix.SockFilter) error {
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
}

func htons(v uint16) uint16 { return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, v)) }

func sockaddr(a netip.Addr, port uint16) (family int, sa unix.Sockaddr) {
	if a.Is4() {
		return unix.AF_INET, &unix.SockaddrInet4{Addr: a.As4(), Port: int(port)}
	}
	return unix.AF_INET6, &unix.SockaddrInet6{Addr: a.As16(), Port: int(port)}
}

// sparePort returns a free UDP port in the family of an address.
func sparePort(host netdev.Devices, a netip.Addr) (uint16, error) {
	family, sa := sockaddr(netip.IPv4Unspecified(), 0)
	if a.Is6() {
		family, sa = sockaddr(netip.IPv6Unspecified(), 0)
	}
	fd, err := host.Socket(family, unix.SOCK_DGRAM, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	if err = unix.Bind(fd, sa); err == nil {
		sa, err = unix.Getsockname(fd)
	}
	if err != nil {
		return 0, os.NewSyscallError("bind", err)
	}
	if v4, ok := sa.(*unix.SockaddrInet4); ok {
		return uint16(v4.Port), nil
	}
	return uint16(sa.(*unix.SockaddrInet6).Port), nil
}

// sockets are the sockets of the slow path. Only send and inject are safe for concurrent use.
type sockets struct {
	host    netdev.Devices
	files   *handover.Store
	handler handler
	readers sync.WaitGroup
	raw     map[int]*os.File // by address family
	ports   []uint16         // in the filters of raw
	probes  map[int]*os.File // by index of the receiver; separate, so that probes do not queue behind frames
	// injector is a packet socket that receives nothing. It stays open, because closing a packet
	// socket waits for an RCU grace period.
	injector *os.File

	mu sync.RWMutex // held for reading while a socket of senders is in use
	// Each path has its own socket, because packets that wait for the address resolution of a dead
	// neighbour fill the send buffer.
	senders map[Path]int
}

// open opens the raw sockets. New sockets accept nothing until update is called.
func (s *sockets) open() error {
	s.raw, s.probes, s.senders = map[int]*os.File{}, map[int]*os.File{}, map[Path]int{}
	fd, err := s.host.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	s.injector = os.NewFile(uintptr(fd), "packet socket")
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		name := fmt.Sprintf("tunnel packets family=%d", family)
		raw, err := handover.Open(s.files, name, resumeRaw, func() (rawSocket, error) { return s.openRaw(family) })
		if family == unix.AF_INET6 && errors.Is(err, unix.EAFNOSUPPORT) {
			continue
		}
		if err != nil {
			return err
		}
		s.raw[family] = raw.File
		s.readers.Go(func() { s.readPackets(raw.File, family) })
	}
	return nil
}

// readPackets reads a raw socket until it is closed.
func (s *sockets) readPackets(f *os.File, family int) {
	var from unix.RawSockaddrInet6
	var control struct {
		unix.Cmsghdr
		unix.Inet6Pktinfo
	}
	var scratch [1]overlay.Frame
	b := make([]byte, maxPacket)
	iov := unix.Iovec{Base: &b[0]}
	iov.SetLen(len(b))
	msg := unix.Msghdr{Name: (*byte)(unsafe.Pointer(&from)), Iov: &iov, Iovlen: 1, Control: (*byte)(unsafe.Pointer(&control))}
	var n uintptr
	var errno syscall.Errno
	receive := func(fd uintptr) bool { // unix.Recvmsg allocates
		msg.Namelen = unix.SizeofSockaddrInet6
		msg.SetControllen(int(unsafe.Sizeof(control)))
		n, _, errno = unix.Syscall(unix.SYS_RECVMSG, fd, uintptr(unsafe.Pointer(&msg)), 0)
		return errno != unix.EAGAIN
	}
	conn, err := f.SyscallConn()
	for err == nil && conn.Read(receive) == nil {
		switch header := uintptr(b[0]&15) * 4; {
		case errno != 0 || msg.Flags&unix.MSG_TRUNC != 0:
		case family == unix.AF_INET6:
			s.handler.packet(translate.Outer{Src: netip.AddrFrom16(from.Addr), Dst: netip.AddrFrom16(control.Addr)}, b[:n], &scratch)
		case n >= header:
			s.handler.packet(translate.Outer{Src: netip.AddrFrom4([4]byte(b[12:])), Dst: netip.AddrFrom4([4]byte(b[16:]))}, b[header:n], &scratch)
		}
	}
}

// listen opens the packet socket for the probes that a receiver decapsulates.
func (s *sockets) listen(index int) error {
	fd, err := s.host.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	err = errors.Join(attachFilter(fd, probeFilter), unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_ALL), Ifindex: index}))
	if err != nil {
		return errors.Join(os.NewSyscallError("packet socket", err), unix.Close(fd))
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer) // for hundreds of neighbours
	f := os.NewFile(uintptr(fd), "packet socket")
	s.probes[index] = f
	s.readers.Go(func() {
		for b := make([]byte, maxPacket); ; {
			n, err := f.Read(b)
			if err != nil && !errors.As(err, new(syscall.Errno)) { // an errno concerns one frame, or a device that went down
				return
			}
			if n > vnetHeader {
				s.handler.probe(b[vnetHeader:n], b[0]&unix.VIRTIO_NET_HDR_F_NEEDS_CSUM != 0, int(binary.NativeEndian.Uint16(b[4:])))
			}
		}
	})
	return nil
}

// update opens and closes sockets for the receivers and paths.
func (s *sockets) update(receivers map[uint16]int, paths map[Path]bool) (err error) {
	indexes := slices.Collect(maps.Values(receivers))
	for index, f := range s.probes {
		if !slices.Contains(indexes, index) {
			_ = f.Close()
			delete(s.probes, index)
		}
	}
	for _, index := range indexes {
		if s.probes[index] == nil {
			err = errors.Join(err, s.listen(index))
		}
	}
	if ports := slices.Sorted(maps.Keys(receivers)); err == nil && !slices.Equal(ports, s.ports) {
		for family, f := range s.raw {
			conn, _ := f.SyscallConn()
			_ = conn.Control(func(fd uintptr) { err = errors.Join(err, attachFilter(int(fd), packetFilter(family, ports))) })
		}
		if err == nil {
			s.ports = ports
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for p, fd := range s.senders {
		if !paths[p] {
			_ = unix.Close(fd)
			delete(s.senders, p)
		}
	}
	return err
}

// send sends a datagram without waiting for room in the send buffer.
func (s *sockets) send(p Path, packet []byte) (err error) {
	for range 3 {
		s.mu.RLock()
		fd, open := s.senders[p]
		if open {
			_, err = unix.Write(fd, packet)
		}
		s.mu.RUnlock()
		if !open {
			if err := s.connect(p); err != nil {
				return err
			}
		} else if err != unix.ECONNREFUSED && err != unix.EHOSTUNREACH { // these report the fate of an earlier datagram
			break
		}
	}
	return err
}

// inject transmits a frame on a device.
func (s *sockets) inject(index int, frame []byte) error {
	conn, err := s.injector.SyscallConn()
	if err != nil {
		return err
	}
	errControl := conn.Control(func(fd uintptr) { err = unix.Sendto(int(fd), frame, 0, &unix.SockaddrLinklayer{Ifindex: index}) })
	return errors.Join(errControl, os.NewSyscallError("sendto", err))
}

func (s *sockets) connect(p Path) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, open := s.senders[p]; open {
		return nil
	}
	family, local := sockaddr(p.Local, translate.FirstSourcePort)
	_, remote := sockaddr(p.Remote, p.Port)
	fd, err := s.host.Socket(family, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	level, option := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER
	if family == unix.AF_INET6 {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, receiveBuffer)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) // all paths share the port
	if err = unix.Bind(fd, local); err == unix.EADDRINUSE {
		_, local = sockaddr(p.Local, 0)
		err = unix.Bind(fd, local)
	}
	// Probes must not be fragmented, because offloaded frames are not.
	err = errors.Join(err, unix.SetsockoptInt(fd, level, option, unix.IP_PMTUDISC_DO), attachFilter(fd, []unix.SockFilter{ret(0)}),
		omitChecksums(fd, family), unix.Connect(fd, remote))
	if err != nil {
		return errors.Join(os.NewSyscallError("connect", err), unix.Close(fd))
	}
	s.senders[p] = fd
	return nil
}

// omitChecksums makes a UDP socket send without checksums, as the tunnel devices do. A NAT router cannot
// update a checksum inside ESP, so the peer would drop the datagrams of a translated address.
func omitChecksums(fd, family int) error {
	if family == unix.AF_INET6 {
		return unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_TX, 1)
	}
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_NO_CHECK, 1)
}

func (s *sockets) close() {
	_, _ = s.update(nil, nil), s.injector.Close()
	for _, f := range s.raw {
		_ = f.Close()
	}
	s.readers.Wait()
}

package guest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
)

// A socket is a packet socket on one device. It bypasses the device's tc filters in both directions.
type socket struct {
	file      *os.File
	fd, index int
}

// openSocket returns a socket that does not receive yet.
func openSocket(name string) (*socket, error) {
	link, err := device.Lookup(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket on %s: %w", name, err)
	}
	s := &socket{file: os.NewFile(uintptr(fd), "packet socket on "+name), fd: fd, index: link.Index}
	if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1); err != nil {
		s.close()
		return nil, fmt.Errorf("bypass the filters of %s: %w", name, err)
	}
	return s, nil
}

// close does not wait, because the kernel makes the closing thread sleep for an RCU grace period.
func (s *socket) close() { go s.file.Close() }

// send transmits Ethernet frames without blocking.
func (s *socket) send(frames ...[]byte) (err error) {
	for _, f := range frames {
		to := &unix.SockaddrLinklayer{Ifindex: s.index, Protocol: binary.NativeEndian.Uint16(f[12:])}
		err = errors.Join(err, unix.Sendto(s.fd, f, 0, to))
	}
	return err
}

// firstFrame returns a channel that receives nil when a frame has arrived on the device.
func (s *socket) firstFrame() (<-chan error, error) {
	const packetType = 0xfffff004 // SKF_AD_OFF + SKF_AD_PKTTYPE
	incoming := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: packetType},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.PACKET_OUTGOING, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
	}
	filter := &unix.SockFprog{Len: uint16(len(incoming)), Filter: &incoming[0]}
	if err := unix.SetsockoptSockFprog(s.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter); err != nil {
		return nil, err
	}
	// Only sockets for all protocols receive a frame before tc and the bridge do.
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	err := unix.Bind(s.fd, &unix.SockaddrLinklayer{Ifindex: s.index, Protocol: all})
	if errors.Is(err, unix.ENODEV) {
		return nil, device.ErrNoDevice
	}
	if err != nil {
		return nil, err
	}
	received := make(chan error, 1)
	go func() { received <- s.receive() }()
	return received, nil
}

func (s *socket) receive() error {
	for {
		_, err := s.file.Read(make([]byte, 1))
		if !errors.Is(err, unix.ENETDOWN) { // reported once; the socket works again when the device is up
			return err
		}
	}
}

// hasCarrier reports whether a program has the TAP device open.
func (s *socket) hasCarrier() (bool, error) {
	link, err := netlink.LinkByIndex(s.index)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return false, device.ErrNoDevice
	}
	if err != nil {
		return false, err
	}
	return link.Attrs().RawFlags&unix.IFF_LOWER_UP != 0, nil
}

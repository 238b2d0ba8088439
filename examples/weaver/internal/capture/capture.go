// Package capture reads copies of the packets that pass a network device of this host.
package capture

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
)

const bufferSize = 1 << 20

// Packet is a captured frame.
type Packet struct {
	Time     time.Time
	Outgoing bool   // sent by the host, rather than received
	Length   int    // length of the whole frame in bytes; a GSO frame is not split
	Data     []byte // the part that the filter has selected, from the Ethernet header on; valid until the next Read
}

// Capture reads the packets of one device. Read must not be called concurrently, and Close unblocks
// it.
type Capture struct {
	file         *os.File
	raw          syscall.RawConn
	buf, control []byte
}

// Open starts capturing on a device in the calling thread's network namespace. The filter returns
// the number of bytes to copy from each packet, or 0 to skip the packet.
func Open(name string, filter []bpf.Instruction) (*Capture, error) {
	link, err := device.Lookup(name)
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", name, err)
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", name, err)
	}
	c := &Capture{file: os.NewFile(uintptr(fd), "capture on "+name), buf: make([]byte, 1<<16), control: make([]byte, 128)}
	c.raw, _ = c.file.SyscallConn() // it fails only for a nil file
	if err := errors.Join(c.SetFilter(filter), listen(fd, link.Index)); err != nil {
		return nil, errors.Join(fmt.Errorf("capture on %s: %w", name, err), c.file.Close())
	}
	return c, nil
}

func listen(fd, index int) error {
	err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_AUXDATA, 1)) // for the length of the whole frame
	if err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, bufferSize) // the default also works
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})            // in network order
	return os.NewSyscallError("bind", unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: index}))
}

// SetFilter replaces the filter.
func (c *Capture) SetFilter(filter []bpf.Instruction) error {
	raw, err := bpf.Assemble(filter)
	if err != nil {
		return err
	}
	program := unix.SockFprog{Len: uint16(len(raw)), Filter: (*unix.SockFilter)(unsafe.Pointer(&raw[0]))}
	attached := c.raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program)
	})
	return errors.Join(attached, os.NewSyscallError("filter", err))
}

// Read waits for the next packet. After Close it returns an error that wraps [os.ErrClosed].
func (c *Capture) Read() (p Packet, err error) {
	var n, controls int
	var from unix.Sockaddr
	waited := c.raw.Read(func(fd uintptr) bool {
		n, controls, _, from, err = unix.Recvmsg(int(fd), c.buf, c.control, 0)
		return !errors.Is(err, unix.EAGAIN)
	})
	if waited != nil {
		return p, fmt.Errorf("%w: %w", os.ErrClosed, waited) // the only reason
	}
	if err != nil {
		return p, os.NewSyscallError("recvmsg", err)
	}
	link, _ := from.(*unix.SockaddrLinklayer)
	p = Packet{Time: time.Now(), Outgoing: link != nil && link.Pkttype == unix.PACKET_OUTGOING, Length: n, Data: c.buf[:n]}
	messages, err := unix.ParseSocketControlMessage(c.control[:controls])
	for _, m := range messages {
		switch {
		case m.Header.Level == unix.SOL_SOCKET && m.Header.Type == unix.SO_TIMESTAMPNS && len(m.Data) >= int(unsafe.Sizeof(unix.Timespec{})):
			p.Time = time.Unix((*unix.Timespec)(unsafe.Pointer(&m.Data[0])).Unix())
		case m.Header.Level == unix.SOL_PACKET && m.Header.Type == unix.PACKET_AUXDATA && len(m.Data) >= 8:
			p.Length = int(binary.NativeEndian.Uint32(m.Data[4:])) // tp_len of struct tpacket_auxdata
		}
	}
	return p, err
}

// Close ends the capture. It is idempotent.
func (c *Capture) Close() error {
	if err := c.file.Close(); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}

package port

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/internal/plain"
)

const (
	packetBuffer  = 8 << 20                // bytes; without privileges the kernel may grant less
	checkInterval = 500 * time.Millisecond // how often the reader checks that the interface still exists
)

var (
	_ overlay.LendingPort = (*Packet)(nil)
	_ overlay.FairPort    = (*Packet)(nil)
)

// Packet is an AF_PACKET socket on a network interface. It reads every frame that the interface
// receives, and transmits written frames on the interface. It implements [overlay.SegmentedPort].
// Only one goroutine may read at a time, but any number may write.
//
// The interface is in promiscuous mode while the port is open. It should have no IP addresses,
// because the kernel's network stack also processes the received frames.
type Packet struct {
	device
	index        int
	describesUDP bool
	direct       *packetFrameReader
	writers      sync.Pool // of *packetWriter
}

// OpenPacket opens a packet socket. The error wraps [os.ErrNotExist] if the interface does not
// exist, and [os.ErrPermission] if the process may not use packet sockets.
func OpenPacket(c PacketConfig) (*Packet, error) { return newPacket(c, openPacketSocket) }

// newPacket returns a Packet with the non-blocking file that socket returns for the interface's index.
func newPacket(c PacketConfig, socket func(index int) (*os.File, error)) (*Packet, error) {
	p := &Packet{describesUDP: describesUDP()}
	p.name = c.Interface
	if err := p.open(socket); err != nil {
		return nil, fmt.Errorf("port: packet socket on %s: %w", c.Interface, err)
	}
	p.direct = newPacketDirect(&p.counters)
	p.plain = plain.NewReader(p.ReadFrames, &p.counters.tooLong, &p.counters.malformed)
	p.writers.New = func() any { return newPacketWriter(&p.device) }
	return p, nil
}

func (p *Packet) open(socket func(index int) (*os.File, error)) (err error) {
	if err := checkName(p.name); err != nil {
		return err
	}
	inet, err := openInet()
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = inet.Close()
		}
	}()
	ifr, err := request(inet, unix.SIOCGIFINDEX, p.name, func(*unix.Ifreq) {})
	if errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("%w: %w", os.ErrNotExist, err)
	}
	if err != nil {
		return err
	}
	p.index = int(ifr.Uint32())
	file, err := socket(p.index)
	if err != nil {
		return err
	}
	if err = p.device.open(file, inet); err != nil {
		_ = p.file.Close()
	}
	_ = p.file.SetReadDeadline(time.Now()) // BorrowFrames renews the deadline
	return err
}

func openPacketSocket(index int) (*os.File, error) {
	// Without a protocol the socket receives nothing until it is bound.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	if err := listen(fd, index); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "packet socket"), nil
}

// listen binds a packet socket to an interface.
func listen(fd, index int) error {
	for _, option := range []int{unix.PACKET_VNET_HDR, unix.PACKET_AUXDATA} {
		if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, option, 1); err != nil {
			return os.NewSyscallError("setsockopt", err)
		}
	}
	// Kernels before 4.20 do not have this option, so the reader checks as well.
	_ = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1)
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, packetBuffer) != nil { // requires CAP_NET_ADMIN
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, packetBuffer)
	}
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}) // in network order
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: index}); err != nil {
		return os.NewSyscallError("bind", err)
	}
	promiscuous := unix.PacketMreq{Ifindex: int32(index), Type: unix.PACKET_MR_PROMISC}
	err := unix.SetsockoptPacketMreq(fd, unix.SOL_PACKET, unix.PACKET_ADD_MEMBERSHIP, &promiscuous)
	return os.NewSyscallError("setsockopt", err)
}

// Status returns the port's drop counters and the state of its offloads.
func (p *Packet) Status() Status {
	_ = p.raw.Control(func(fd uintptr) {
		if st, err := unix.GetsockoptTpacketStats(int(fd), unix.SOL_PACKET, unix.PACKET_STATISTICS); err == nil {
			p.counters.overflows.Add(uint64(st.Drops)) // the kernel resets its counter on each read
		}
	})
	st := p.counters.status()
	st.Offloads = map[string]string{"TCP segmentation": inUse, "UDP segmentation": inUse}
	switch {
	case !p.describesUDP:
		st.Offloads["UDP segmentation"] = "not in use: requires Linux 6.2; GSO frames of UDP from the interface are lost as malformed"
	case p.cut.Load():
		st.Offloads["UDP segmentation"] = "reading only: the kernel refuses some kinds of GSO frames"
	}
	return st
}

// describesUDP reports whether the virtio network header can describe UDP GSO frames, which it can
// since Linux 6.2. The version is checked because the only direct test would be to send such a
// frame.
func describesUDP() bool {
	var u unix.Utsname
	_ = unix.Uname(&u)
	var major, minor int
	_, err := fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &major, &minor)
	return err != nil || major > 6 || major == 6 && minor >= 2
}

// ReadFrames is like Read, but returns GSO frames intact; see [overlay.SegmentedPort]. Do not mix
// calls to Read and ReadFrames. ReadFrames blocks while the interface is down, and returns an error
// if the interface is removed.
func (p *Packet) ReadFrames(frames []overlay.Frame) (int, error) {
	if p.closed.Load() {
		return 0, p.fail("read", nil)
	}
	return p.direct.read(frames, func() ([]overlay.Frame, error) { return p.BorrowFrames(p, 0) })
}

// BorrowFrames is like [TAP.BorrowFrames]. A packet socket has only queue 0.
func (p *Packet) BorrowFrames(self overlay.Port, queue int) ([]overlay.Frame, error) {
	if self != overlay.Port(p) {
		return nil, errors.ErrUnsupported
	}
	// The kernel reports once that an interface goes down, perhaps to a writer, and does not report a later
	// removal. The reader therefore checks periodically.
	for !p.closed.Load() {
		frames, err := p.direct.borrow(p.raw)
		switch {
		case err == nil:
			return frames, nil
		case errors.Is(err, unix.EINVAL): // a packet was lost and counted
		case !errors.Is(err, unix.ENETDOWN) && !errors.Is(err, os.ErrDeadlineExceeded):
			return nil, p.fail("read", err)
		case p.gone():
			return nil, p.fail("read", unix.ENODEV)
		default:
			_ = p.file.SetReadDeadline(time.Now().Add(checkInterval))
		}
	}
	p.direct.poll.Idle()
	return nil, p.fail("read", nil)
}

// gone reports whether the interface has been removed. It looks the interface up by index, because
// the interface may have been renamed and its name reused.
func (p *Packet) gone() bool {
	_, err := request(p.inet, unix.SIOCGIFNAME, p.name, func(r *unix.Ifreq) { r.SetUint32(uint32(p.index)) })
	return err != nil
}

// Write transmits frames on the interface; see [overlay.Port]. Frames that the kernel rejects are
// counted in [Status.Refused]. Write returns an error only if the port is closed or the interface
// has been removed.
func (p *Packet) Write(frames [][]byte) error {
	w := p.writers.Get().(*packetWriter)
	for _, data := range frames {
		w.own = append(w.own, overlay.Frame{Data: data})
	}
	err := w.write(w.own)
	clear(w.own)
	w.own = w.own[:0]
	p.writers.Put(w)
	return err
}

// WriteFrames is like Write, but also accepts GSO frames; see [overlay.SegmentedPort].
func (p *Packet) WriteFrames(frames []overlay.Frame) error {
	w := p.writers.Get().(*packetWriter)
	err := w.splitDatagrams(frames, w.write)
	p.writers.Put(w)
	return err
}

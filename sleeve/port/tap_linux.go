package port

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/internal/plain"
	"github.com/overweave/overweave/sleeve/port/internal/steer"
)

const (
	tunPath   = "/dev/net/tun"
	maxQueues = 16
	tapFlags  = unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR

	// queueLen is the number of frames that the kernel holds for all queues together. When a queue
	// is full, all its flows lose frames. The kernel's default lasts for only 10 ms of a flood, and
	// the reader may have to wait longer than that for a CPU. The limit is shared among the queues
	// because each frame may take 64 KiB.
	queueLen, defaultQueueLen = 4096, 1000

	// Keys in Status.Offloads.
	batchedReads    = "batched reads"
	batchedWrites   = "batched writes"
	udpSegmentation = "UDP segmentation"

	// minJoin is the smallest batch in which datagrams are joined. Smaller batches mean that the
	// CPU keeps up anyway.
	minJoin = 16

	// Offloads that the port handles.
	offloadTCP = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | unix.TUN_F_TSO_ECN
	offloadUDP = unix.TUN_F_USO4 | unix.TUN_F_USO6
)

var (
	_ overlay.QueuedPort  = (*TAP)(nil)
	_ overlay.LendingPort = (*TAP)(nil)
	_ overlay.FairPort    = (*TAP)(nil)
)

// TAP is a virtual Ethernet device. It reads the frames that the kernel transmits on the device,
// and the kernel receives the frames that are written. It implements [overlay.QueuedPort]. Only one
// goroutine may read each queue at a time, but any number may write. A device that [OpenTAP]
// created exists until Close.
type TAP struct {
	device
	queues   []*tapQueue // the first queue shares its file with device
	offloads map[string]string
	writers  sync.Pool                  // of *tapWriter
	joinable func(dst overlay.MAC) bool // nil if datagrams are never joined
}

// tapQueue is one of the queues of a TAP device.
type tapQueue struct {
	file   *os.File
	raw    syscall.RawConn
	direct tapFrameReader
	ring   ring
}

// OpenTAP creates a TAP device, sets its MTU and brings it up. The error wraps [os.ErrNotExist] if
// the system does not support TAP devices, and [os.ErrPermission] if the process may not use them.
func OpenTAP(c TAPConfig) (*TAP, error) {
	return newTAP(c, func(t *TAP) error { return t.openQueues(c.Name, max(c.Queues, 1)) })
}

// newTAP returns a TAP with the queues that addQueues adds.
func newTAP(c TAPConfig, addQueues func(*TAP) error) (*TAP, error) {
	t := &TAP{offloads: map[string]string{}}
	t.name = c.Name
	if err := t.open(c, addQueues); err != nil {
		return nil, fmt.Errorf("port: TAP device %s: %w", c.Name, err)
	}

	t.offloads[batchedReads] = inUse
	t.offloads[batchedWrites] = inUse
	for _, q := range t.queues {
		if err := q.ring.open(); err != nil {
			t.offloads[batchedWrites] = "not in use: " + err.Error()
		}
		if err := q.direct.prefetcher.ring.open(); err != nil {
			t.offloads[batchedReads] = "not in use: " + err.Error()
		}
	}

	t.plain = plain.NewReader(t.ReadFrames, &t.counters.tooLong, &t.counters.malformed)
	t.writers.New = func() any { return newTAPWriter(&t.device, t.joinable) }
	return t, nil
}

func (t *TAP) open(c TAPConfig, addQueues func(*TAP) error) error {
	if err := checkName(c.Name); err != nil {
		return err
	}
	if c.Queues < 0 || c.Queues > maxQueues {
		return fmt.Errorf("%d queues: want at most %d", c.Queues, maxQueues)
	}
	inet, err := openInet()
	if err != nil {
		return err
	}
	if err = addQueues(t); err == nil { // otherwise the name may belong to another device
		err = setUp(inet, c, len(t.queues))
	}
	if err != nil {
		for _, q := range t.queues {
			_ = q.file.Close()
		}
		_ = inet.Close()
		return err
	}
	t.file, t.raw, t.inet = t.queues[0].file, t.queues[0].raw, inet
	return nil
}

// openQueues opens the queues of a new device. It opens one queue if the kernel does not support
// several queues, or refuses the program that keeps each flow in its queue.
func (t *TAP) openQueues(name string, n int) error {
	flags := uint16(tapFlags)
	if n > 1 {
		flags |= unix.IFF_MULTI_QUEUE
	}
	for i := range n {
		fd, err := openTun(name, flags)
		if errors.Is(err, unix.EINVAL) && i == 0 && n > 1 {
			t.offloads["queues"] = "1: the kernel or the existing device has no more"
			return t.openQueues(name, 1)
		}
		if err != nil {
			return err
		}
		if i == 0 {
			setOffloads(fd, t.offloads)
		}
		if err := t.addQueue(os.NewFile(uintptr(fd), name)); err != nil {
			return err
		}
		if i > 0 || n == 1 {
			continue
		}
		if err := steer.Attach(fd); err != nil {
			t.offloads["queues"] = "1: several queues would reorder flows: " + err.Error()
			return nil
		}
	}
	if t.offloads["queues"] == "" {
		t.offloads["queues"] = fmt.Sprint(n)
	}
	return nil
}

// addQueue takes ownership of a file, even if it fails.
func (t *TAP) addQueue(file *os.File) (err error) {
	q := &tapQueue{file: file}
	q.direct.init(&t.counters)
	t.queues = append(t.queues, q)
	q.raw, err = file.SyscallConn()
	return err
}

// openTun opens a device, or another queue of it, in non-blocking mode.
func openTun(name string, flags uint16) (fd int, err error) {
	fd, err = unix.Open(tunPath, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		err = &os.PathError{Op: "open", Path: tunPath, Err: err}
		if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENXIO) { // the driver is missing
			err = fmt.Errorf("%w: %w", os.ErrNotExist, err)
		}
		return -1, err
	}
	ifr, err := unix.NewIfreq(name)
	if err == nil {
		ifr.SetUint16(flags)
		err = os.NewSyscallError("TUNSETIFF", unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr))
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// setOffloads enables the offloads that the kernel supports, and records their state. If an offload
// is unavailable, the kernel computes the checksums and segments the frames before they are read.
func setOffloads(fd int, offloads map[string]string) {
	const tcp, udp = "TCP segmentation", udpSegmentation
	offloads[tcp], offloads[udp] = inUse, inUse
	err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, offloadTCP|offloadUDP)
	if err == nil {
		return
	}
	offloads[udp] = "not in use: " + os.NewSyscallError("TUNSETOFFLOAD", err).Error()
	if err = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, offloadTCP); err != nil {
		offloads[tcp] = "not in use: " + os.NewSyscallError("TUNSETOFFLOAD", err).Error()
		_ = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, 0)
	}
}

func setUp(inet *os.File, c TAPConfig, queues int) error {
	if c.MTU != 0 {
		if _, err := request(inet, unix.SIOCSIFMTU, c.Name, func(r *unix.Ifreq) { r.SetUint32(uint32(c.MTU)) }); err != nil {
			return fmt.Errorf("set MTU to %d: %w", c.MTU, err)
		}
	}
	// Some kernels refuse this in a user namespace. The device then works with its default.
	_, _ = request(inet, unix.SIOCSIFTXQLEN, c.Name, func(r *unix.Ifreq) { r.SetUint32(uint32(max(defaultQueueLen, queueLen/queues))) })
	flags, err := request(inet, unix.SIOCGIFFLAGS, c.Name, func(*unix.Ifreq) {})
	if err == nil {
		up := flags.Uint16() | unix.IFF_UP
		_, err = request(inet, unix.SIOCSIFFLAGS, c.Name, func(r *unix.Ifreq) { r.SetUint16(up) })
	}
	if err != nil {
		return fmt.Errorf("bring up: %w", err)
	}
	return nil
}

// Close closes all queues, which removes the device unless it is persistent. Pending and later
// reads return an error that wraps [net.ErrClosed]. Close is idempotent.
func (t *TAP) Close() error {
	err := t.device.Close()
	for _, q := range t.queues {
		q.ring.close()
		q.direct.prefetcher.ring.close()
	}
	for _, q := range t.queues[1:] {
		if cerr := q.file.Close(); !errors.Is(cerr, os.ErrClosed) {
			err = errors.Join(err, cerr)
		}
	}
	return err
}

// Status returns the port's drop counters and the state of its offloads.
func (t *TAP) Status() Status {
	st := t.counters.status()
	st.Offloads = maps.Clone(t.offloads)

	for _, q := range t.queues {
		if st.Offloads[batchedWrites] == inUse && !q.ring.usable.Load() {
			st.Offloads[batchedWrites] = "not in use: io_uring cannot write to this device"
		}
		if st.Offloads[batchedReads] == inUse && !q.direct.prefetcher.ring.usable.Load() {
			st.Offloads[batchedReads] = "not in use: io_uring cannot read this device"
		}
	}

	if t.cut.Load() {
		st.Offloads["writing"] = "the kernel refuses some kinds of GSO frames"
	}
	return st
}

// ReadFrames is like Read, but returns GSO frames intact; see [overlay.SegmentedPort]. Both methods
// read queue 0. Do not mix calls to Read and ReadFrames.
func (t *TAP) ReadFrames(frames []overlay.Frame) (int, error) { return t.ReadQueue(0, frames) }

// Queues returns the number of queues. It is 1, regardless of [TAPConfig.Queues], if the kernel or
// an existing device does not support several queues, or if the process may not load eBPF programs.
// [Status.Offloads] then gives the reason.
func (t *TAP) Queues() int { return len(t.queues) }

// ReadQueue is like ReadFrames, but reads the given queue; see [overlay.QueuedPort]. Queues are
// numbered from 0. ReadQueue panics if the queue does not exist.
func (t *TAP) ReadQueue(queue int, frames []overlay.Frame) (int, error) {
	if t.closed.Load() {
		return 0, t.fail("read", nil)
	}
	return t.queues[queue].direct.read(frames, func() ([]overlay.Frame, error) { return t.BorrowFrames(t, queue) })
}

// BorrowFrames is like ReadQueue, but returns frames in the port's own memory, which saves a copy.
// The frames are valid until the next call for that queue. A queue must be read with only one of
// the two methods.
//
// self is the port that the caller was given. Unless it is t, BorrowFrames returns
// [errors.ErrUnsupported], so that a wrapper that embeds t is not bypassed. See
// [overlay.LendingPort].
func (t *TAP) BorrowFrames(self overlay.Port, queue int) ([]overlay.Frame, error) {
	if self != overlay.Port(t) {
		return nil, errors.ErrUnsupported
	}
	q := t.queues[queue]
	if t.closed.Load() {
		q.direct.poll.Idle()
		return nil, t.fail("read", nil)
	}
	frames, err := q.direct.borrow(q.raw)
	if err != nil {
		return nil, t.fail("read", err)
	}
	return frames, nil
}

// Write passes frames to the kernel as if the device had received them; see [overlay.Port]. Frames
// that the kernel rejects are counted in [Status.Refused]. Write returns an error only if the port
// is closed or the device has been removed.
func (t *TAP) Write(frames [][]byte) error {
	w := t.writers.Get().(*tapWriter)
	for _, data := range frames {
		w.own = append(w.own, overlay.Frame{Data: data})
	}
	err := t.writeWith(w, w.own)
	clear(w.own)
	w.own = w.own[:0]
	t.writers.Put(w)
	return err
}

// JoinDatagrams lets [TAP.WriteFrames] join the UDP datagrams of a flow to a GSO frame, which
// crosses the bridge and the firewall as one packet. It has no effect before Linux 6.2.
//
// A packet socket would read such a frame as one long datagram. The port therefore joins datagrams
// only if splits returns true for their destination. That is safe if the frame leaves the bridge via
// a device on which tx-udp-segmentation is off, because the kernel then splits the frame again.
//
// The port calls splits concurrently, for each datagram that it could join, so splits must be fast
// and must not block. Call JoinDatagrams before the first write.
func (t *TAP) JoinDatagrams(splits func(dst overlay.MAC) bool) {
	if t.offloads[udpSegmentation] == inUse {
		t.joinable = splits
	}
}

// WriteFrames is like Write, but also accepts GSO frames; see [overlay.SegmentedPort].
func (t *TAP) WriteFrames(frames []overlay.Frame) error {
	w := t.writers.Get().(*tapWriter)
	if w.joinable != nil && len(frames) >= minJoin {
		w.own = append(w.own, frames...) // Coalesce would overwrite the caller's slice
		frames = w.coalescer.Coalesce(w.own)
	}

	err := w.splitDatagrams(frames, func(frames []overlay.Frame) error { return t.writeWith(w, frames) })

	clear(w.own)
	w.own = w.own[:0]
	t.writers.Put(w)
	return err
}

// writeWith writes all frames of a flow to one queue. If the host forwards the frames to a network
// card, the kernel derives the card's transmit queue from that queue.
func (t *TAP) writeWith(w *tapWriter, frames []overlay.Frame) error {
	for len(frames) > 0 {
		queue, n := t.queueOf(&frames[0]), 1
		for n < len(frames) && (len(t.queues) == 1 || t.queueOf(&frames[n]) == queue) {
			n++
		}
		if err := w.write(t.queues[queue], frames[:n]); err != nil {
			return t.fail("write", err)
		}
		frames = frames[n:]
	}
	return nil
}

func (t *TAP) queueOf(f *overlay.Frame) int {
	if len(t.queues) == 1 {
		return 0
	}
	return int(flowHash(f.Data) % uint32(len(t.queues)))
}

package port

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
)

// A TAP device takes one frame per write. With io_uring, one system call performs many writes, and
// the receivers that they wake do not preempt the writer after each frame. That saves a third of the
// daemons' CPU time for small packets. It made no measurable difference for the large frames of a
// TCP stream, so those use plain system calls. For reading, see prefetcher.
const (
	minRingBatch = 4
	ringEntries  = 64
)

// Constants and structures from linux/io_uring.h.
const (
	setupSubmitAll   = 1 << 7
	setupCoopTaskrun = 1 << 8 // Linux 5.19, which also has both queues in one mapping
	offsetEntries    = 0x10000000
	opWritev         = 2
	opRead           = 22
	enterGetEvents   = 1
)

type ringParams struct {
	_, _, flags uint32
	_           [7]uint32
	sq          struct{ _, tail, _, _, _, _, array, _, _, _ uint32 }
	cq          struct{ head, tail, _, _, _, cqes, _, _, _, _ uint32 }
}

type submission struct {
	opcode     uint8
	_          [3]byte
	fd         int32
	_, addr    uint64
	len, flags uint32
	index      uint64
	_          [24]byte
}

type completion struct {
	index  uint64
	result int32
	_      uint32
}

// ring reads or writes batches of frames on a TAP device with io_uring.
type ring struct {
	mu       sync.Mutex
	fd       int
	mappings [][]byte    // nil after close
	usable   atomic.Bool // false after close

	sqTail, cqHead, cqTail *atomic.Uint32
	submissions            *[ringEntries]submission
	completions            *[2 * ringEntries]completion
	pushed                 uint32 // submissions beyond sqTail

	headers [ringEntries][vnetLen]byte
	iovecs  [ringEntries][2]unix.Iovec
}

// open fails on old kernels, and where a sysctl or a seccomp filter such as Docker's forbids io_uring.
func (r *ring) open() error {
	p := ringParams{flags: setupSubmitAll | setupCoopTaskrun}
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, ringEntries, uintptr(unsafe.Pointer(&p)), 0)
	if errno != 0 {
		return os.NewSyscallError("io_uring_setup", errno)
	}
	const access = unix.PROT_READ | unix.PROT_WRITE
	queues, err := unix.Mmap(int(fd), 0, int(p.sq.array)+4*ringEntries, access, unix.MAP_SHARED)
	entries, err2 := unix.Mmap(int(fd), offsetEntries, int(unsafe.Sizeof(*r.submissions)), access, unix.MAP_SHARED)
	r.fd, r.mappings = int(fd), [][]byte{queues, entries}
	if err := errors.Join(err, err2); err != nil {
		r.release()
		return os.NewSyscallError("mmap", err)
	}
	word := func(offset uint32) *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Pointer(&queues[offset])) }
	for i := range uint32(ringEntries) {
		word(p.sq.array + 4*i).Store(i)
	}
	r.sqTail, r.cqHead, r.cqTail = word(p.sq.tail), word(p.cq.head), word(p.cq.tail)
	r.submissions = (*[ringEntries]submission)(unsafe.Pointer(&entries[0]))
	r.completions = (*[2 * ringEntries]completion)(unsafe.Pointer(&queues[p.cq.cqes]))
	r.usable.Store(true)
	return nil
}

func (r *ring) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.release()
}

func (r *ring) release() {
	if r.mappings == nil {
		return
	}
	r.usable.Store(false)
	for _, m := range r.mappings {
		_ = unix.Munmap(m) // fails only if the mapping failed
	}
	_ = unix.Close(r.fd)
	r.mappings = nil
}

// write writes up to ringEntries frames in order, and returns a mask with bit i set if frames[i] was
// written. The caller writes the other frames itself, which also tells it why they fail.
func (r *ring) write(fd uintptr, frames []overlay.Frame) (written uint64) {
	if len(frames) < minRingBatch || !r.mu.TryLock() {
		return 0
	}
	defer r.mu.Unlock()
	if !r.usable.Load() {
		return 0
	}

	defer clear(r.iovecs[:len(frames)])
	for i := range frames {
		if putVnet(&r.headers[i], &frames[i]) != nil {
			continue
		}

		v := &r.iovecs[i]
		v[0].Base = &r.headers[i][0]
		v[0].SetLen(vnetLen)
		v[1].Base = unsafe.SliceData(frames[i].Data)
		v[1].SetLen(len(frames[i].Data))
		r.pushLocked(opWritev, fd, unsafe.Pointer(v), len(v), i)
	}

	r.submitLocked(func(i, _ int) { written |= 1 << i })
	return written
}

// read performs one read for each of up to ringEntries buffers, in order. It uses a buffer's whole
// capacity, and sets its length to the bytes that it has read. The buffers must be empty, and must not
// be on a stack, which can move. A buffer stays empty if its read fails for any reason.
func (r *ring) read(fd uintptr, buffers [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.usable.Load() {
		return
	}

	for i, buf := range buffers {
		r.pushLocked(opRead, fd, unsafe.Pointer(unsafe.SliceData(buf)), cap(buf), i)
	}

	r.submitLocked(func(i, n int) { buffers[i] = buffers[i][:n] })
}

// pushLocked adds an operation to the next batch.
func (r *ring) pushLocked(opcode uint8, fd uintptr, addr unsafe.Pointer, length, index int) {
	r.submissions[(r.sqTail.Load()+r.pushed)%ringEntries] = submission{
		opcode: opcode,
		fd:     int32(fd),
		addr:   uint64(uintptr(addr)),
		len:    uint32(length),
		index:  uint64(index),

		// With RWF_NOWAIT each operation completes or fails during the system call. It is never
		// handed to a worker thread, which could reorder frames or use their memory later.
		flags: unix.RWF_NOWAIT,
	}
	r.pushed++
}

// submitLocked performs the batch, and reports the index and the byte count of each successful
// operation. It closes the ring if the kernel cannot use it for the device.
func (r *ring) submitLocked(succeeded func(index, n int)) {
	n := r.pushed
	r.pushed = 0
	r.sqTail.Add(n)
	_, _, errno := unix.RawSyscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(n), uintptr(n), enterGetEvents, 0, 0)

	head, end := r.cqHead.Load(), r.cqTail.Load()
	broken := errno != 0 || end-head != n
	for ; head != end; head++ {
		c := r.completions[head%uint32(len(r.completions))]
		if c.result >= 0 {
			succeeded(int(c.index), int(c.result))
		}
		broken = broken || c.result == -int32(unix.EOPNOTSUPP) // TAP devices accept RWF_NOWAIT since Linux 6.4
	}
	r.cqHead.Store(head)

	if broken {
		r.release()
	}
}

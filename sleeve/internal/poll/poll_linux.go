// Package poll reads non-blocking file descriptors without starving the other goroutines of the
// process. It exists only on Linux.
//
// Go looks for ready file descriptors when a CPU has nothing to run, and otherwise only every 10 ms.
// If busy readers occupy all of GOMAXPROCS, the frames of the opposite direction and the probes of
// the links would wait that long. [runtime.Gosched] does not help, because the caller remains
// runnable. A busy reader therefore waits for a descriptor that is already ready, which makes the
// runtime poll all descriptors.
//
// Since readers yield by themselves, the data path can make raw system calls, which the scheduler does
// not see. It would otherwise hand a reader's CPU to another thread during each long call.
package poll

import (
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// timeSlice is how long a reader may keep a CPU. It is about one turn of a fair queue.
	timeSlice = 200 * time.Microsecond
	// preemption is how long the runtime lets other goroutines compute. A reader that has waited for
	// such a goroutine gets a longer slice, or it would get only 1 % of the CPU.
	preemption = 10 * time.Millisecond
)

// This state belongs to the process, as the scheduler does.
var (
	// busyReaders counts the readers that have used up a time slice since they last had to wait.
	busyReaders atomic.Int32
	yielders    sync.Pool // of *yielder
)

var started = time.Now()

// clock returns the monotonic time. time.Now would read two clocks, and on a machine without a vDSO each
// costs a system call.
func clock() time.Duration { return time.Since(started) }

// A Reader reads one file descriptor. It is not safe for concurrent use.
type Reader struct {
	try      func(fd uintptr) bool
	callback func(fd uintptr) bool // bound once, so that Read does not allocate
	wait     bool
	hasRead  bool          // since the reader last had to wait
	sliceEnd time.Duration // by the clock of this package; zero until the second read in a row
	busy     bool          // counted in busyReaders
}

// Init sets the function that reads without blocking. try must return false if there was nothing to
// read.
func (r *Reader) Init(try func(fd uintptr) bool) { r.try, r.callback = try, r.attempt }

// Read calls the function that was passed to Init. If wait is set, it repeats the call whenever the
// descriptor becomes readable, until the function returns true.
func (r *Reader) Read(raw syscall.RawConn, wait bool) error {
	r.wait = wait
	if r.sliceEnd != 0 && clock() > r.sliceEnd {
		r.endSlice()
	}
	err := raw.Read(r.callback)
	if err != nil {
		r.Idle()
	}
	return err
}

func (r *Reader) attempt(fd uintptr) bool {
	if !r.try(fd) && r.wait {
		r.Idle()
		return false
	}

	// A reader that waits after each batch never reads the clock.
	if r.hasRead && r.sliceEnd == 0 {
		r.sliceEnd = clock() + timeSlice
	}
	r.hasRead = true
	return true
}

// Idle ends the reader's time slice. Call it when the reader stops for any reason other than an
// error from Read.
func (r *Reader) Idle() {
	if r.busy {
		busyReaders.Add(-1)
	}

	r.hasRead = false
	r.sliceEnd = 0
	r.busy = false
}

// endSlice yields unless a CPU is free. The thread of a free CPU is polling already, and yielding
// would only move the reader to that thread.
func (r *Reader) endSlice() {
	if !r.busy {
		r.busy = true
		busyReaders.Add(1)
	}
	start := clock()
	if int(busyReaders.Load()) >= runtime.GOMAXPROCS(0) {
		yield()
	}
	now, slice := clock(), timeSlice
	if now-start >= preemption {
		slice = preemption / 2
	}
	r.sliceEnd = now + slice
}

// A yielder has an eventfd, which the garbage collector closes after the pool has dropped it.
type yielder struct {
	raw       syscall.RawConn
	signalled bool
	callback  func(fd uintptr) bool
}

// yield lets all goroutines run that are runnable or whose descriptors are ready.
func yield() {
	y, _ := yielders.Get().(*yielder)
	if y == nil {
		fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
		if err != nil {
			runtime.Gosched()
			return
		}
		y = new(yielder)
		y.raw, _ = os.NewFile(uintptr(fd), "yield").SyscallConn() // fails only for a nil file
		y.callback = y.signal
	}
	y.signalled = false
	_ = y.raw.Read(y.callback) // fails only if the runtime cannot poll the eventfd
	yielders.Put(y)
}

// signal makes the eventfd ready, and asks to wait for it once. The runtime's polling is
// edge-triggered and each write is an edge, so the 64-bit counter never has to be read.
func (y *yielder) signal(fd uintptr) (done bool) {
	if y.signalled {
		return true
	}
	y.signalled = true
	one := uint64(1)
	_, _, errno := unix.RawSyscall(unix.SYS_WRITE, fd, uintptr(unsafe.Pointer(&one)), unsafe.Sizeof(one))
	return errno != 0
}

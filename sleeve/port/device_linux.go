package port

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/internal/plain"
)

const maxName = unix.IFNAMSIZ - 1

// device is the common part of TAP and Packet: a file that is registered with the runtime's poller,
// and a socket for interface ioctls. Both belong to the network namespace in which the port was
// opened.
type device struct {
	name     string
	file     *os.File
	raw      syscall.RawConn
	inet     *os.File
	closed   atomic.Bool
	cut      atomic.Bool // the kernel has refused a GSO frame
	counters counters
	plain    *plain.Reader
}

func checkName(name string) error {
	if name == "" || len(name) > maxName {
		return fmt.Errorf("bad interface name %q: want 1 to %d bytes", name, maxName)
	}
	return nil
}

// openInet opens a socket for interface ioctls.
func openInet() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	return os.NewFile(uintptr(fd), "inet"), nil
}

// open takes ownership of a non-blocking file and of inet.
func (d *device) open(file, inet *os.File) (err error) {
	d.file, d.inet = file, inet
	d.raw, err = d.file.SyscallConn()
	return err
}

// request makes an ioctl for the named interface.
func request(inet *os.File, op uint, name string, set func(*unix.Ifreq)) (*unix.Ifreq, error) {
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	set(ifr)
	raw, err := inet.SyscallConn()
	if err != nil {
		return nil, err
	}
	cerr := raw.Control(func(fd uintptr) { err = unix.IoctlIfreq(int(fd), op, ifr) })
	return ifr, errors.Join(cerr, err)
}

// Name returns the name of the network interface.
func (d *device) Name() string { return d.name }

// MTU returns the interface's current MTU in bytes, or 0 if the interface no longer exists or the
// port is closed.
func (d *device) MTU() int {
	ifr, err := request(d.inet, unix.SIOCGIFMTU, d.name, func(*unix.Ifreq) {})
	if err != nil {
		return 0
	}
	return int(ifr.Uint32())
}

// QueueStatus returns how many frames the port's fair queue has marked or dropped. See "Queues" in
// the package documentation.
func (d *device) QueueStatus() overlay.QueueStatus { return d.counters.queue.Status() }

// Read blocks until at least one frame is available, copies frames into bufs, stores their lengths
// in sizes, and returns the number of frames. It segments GSO frames and completes their checksums.
// Only one goroutine may read at a time. See [overlay.Port].
func (d *device) Read(bufs [][]byte, sizes []int) (int, error) {
	if d.closed.Load() {
		return 0, d.fail("read", nil)
	}
	return d.plain.Read(bufs, sizes)
}

// Close closes the port. Pending and later reads return an error that wraps [net.ErrClosed]. Close
// is idempotent.
func (d *device) Close() error {
	if d.closed.Swap(true) {
		return nil
	}
	return errors.Join(d.file.Close(), d.inet.Close())
}

// fail returns the error of an operation. After Close it wraps [net.ErrClosed].
func (d *device) fail(op string, err error) error {
	if d.closed.Load() {
		err = net.ErrClosed
	}
	return fmt.Errorf("port: %s %s: %w", op, d.name, err)
}

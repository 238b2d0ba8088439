package namespace

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/privilege"
)

// /proc/self/ns is that of the main thread, which need not be the calling thread.
const threadNetNS = "/proc/thread-self/ns/net"

// netNSDirs are the directories for named network namespaces. Usually both are the same directory.
var netNSDirs = []string{"/run/netns", "/var/run/netns"}

// notThere are the errors for a path that does not exist.
var notThere = []error{unix.ENOENT, unix.ESRCH, unix.ENOTDIR, unix.ENAMETOOLONG, unix.ELOOP, unix.EINVAL}

// Open opens the network namespace with a path, for instance one returned by [Resolve]. The error wraps [ErrNotFound] if
// it does not exist, and [os.ErrPermission] if the process has no access.
func Open(path string) (*Handle, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY, 0) // opening a FIFO would block
	if slices.ContainsFunc(notThere, func(none error) bool { return errors.Is(err, none) }) {
		return nil, fmt.Errorf("%q: %w", path, ErrNotFound)
	}
	if err != nil {
		return nil, privilege.Wrap(err, "opening a network namespace")
	}
	if !isNetNS(f) {
		defer f.Close()
		if info, err := f.Stat(); err == nil && isMountPoint(f, info) {
			return nil, fmt.Errorf("%q: %w: %w", path, ErrNotFound, errNotMounted)
		}
		return nil, fmt.Errorf("%q: %w: %w", path, ErrNotFound, errOtherFile)
	}
	return &Handle{f: f}, nil
}

// isNetNS reports whether a file is a network namespace.
func isNetNS(f *os.File) bool {
	kind, err := unix.IoctlRetInt(int(f.Fd()), unix.NS_GET_NSTYPE)
	if err == nil {
		return kind == unix.CLONE_NEWNET
	}

	// Older 64-bit kernels, such as Linux 5.10, lack that ioctl for 32-bit programs. The request for a
	// namespace's ID is slower, but it also fails for every other file.
	_, err = netlink.GetNetNsIdByFd(int(f.Fd()))
	return err == nil
}

var (
	errOtherFile  = errors.New("the file is not a network namespace")
	errNotMounted = errors.New("the file exists, but no namespace is mounted on it; " +
		"if this process has its own mount namespace, mount the directory with rslave or rshared propagation")
)

// isMountPoint reports whether a file looks like the empty file on which a named namespace is
// mounted. A process sees this bare file if the mount did not propagate to its mount namespace.
func isMountPoint(f *os.File, info os.FileInfo) bool {
	var fs unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &fs) != nil || fs.Type == unix.NSFS_MAGIC || fs.Type == unix.PROC_SUPER_MAGIC {
		return false
	}
	return info.Mode().IsRegular() && info.Size() == 0
}

// Current opens the network namespace of the calling thread.
func Current() (*Handle, error) { return Open(threadNetNS) }

// New creates an empty network namespace, which ends when it is closed and has no sockets left.
func New() (ns *Handle, err error) {
	home, err := Current()
	if err != nil {
		return nil, err
	}
	defer home.Close()
	err = home.Do(func() (err error) { // Do moves the thread back
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			ns, err = Current()
		}
		return err
	})
	return ns, privilege.Wrap(err, "creating a network namespace")
}

// Resolve returns the path of a network namespace. ref is a path if it contains a slash, else a name below /run/netns or
// /var/run/netns, else a process ID. Names take precedence over process IDs, as in "ip link set netns". It opens the namespace
// once, so its errors are those of [Open].
func Resolve(ref string) (string, error) {
	var paths []string
	switch {
	case strings.Contains(ref, "/"):
		paths = []string{ref}
	case ref != "" && ref != "." && ref != "..":
		for _, dir := range netNSDirs {
			paths = append(paths, filepath.Join(dir, ref))
		}
		if _, err := strconv.ParseUint(ref, 10, 31); err == nil {
			paths = append(paths, filepath.Join("/proc", ref, "ns/net"))
		}
	}
	var cause error // why a file that exists is not a namespace
	for _, path := range paths {
		ns, err := Open(path)
		if err == nil {
			return path, ns.Close()
		}
		if !errors.Is(err, ErrNotFound) {
			return "", err
		}
		if cause == nil && (errors.Is(err, errNotMounted) || errors.Is(err, errOtherFile)) {
			cause = err
		}
	}
	if cause != nil {
		return "", cause
	}
	return "", fmt.Errorf("%q: %w: want a path, a name in %s or a process ID that is visible in this process's mount and PID namespaces", ref, ErrNotFound, netNSDirs[0])
}

// ID returns the number by which netlink notifications in the calling thread's namespace refer to n, or -1
// if n has none. A namespace has a number if a veth pair leads to it.
func (n *Handle) ID() int {
	id, err := netlink.GetNetNsIdByFd(n.Fd())
	if err != nil {
		return -1
	}
	return id
}

// Do calls fn with the thread of the calling goroutine in the namespace. Sockets and processes created by fn belong to the
// namespace, but goroutines do not. Calls may be nested. After Close, the error wraps [os.ErrClosed].
func (n *Handle) Do(fn func() error) (err error) {
	runtime.LockOSThread()
	home, err := os.Open(threadNetNS)
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer home.Close()
	if err := enter(n.f); err != nil {
		runtime.UnlockOSThread()
		return privilege.Wrap(err, "entering a network namespace")
	}
	defer func() {
		if back := enter(home); back != nil {
			// The thread cannot be used by other goroutines. It stays locked, and ends with this goroutine.
			err = errors.Join(err, fmt.Errorf("returning to the host's network namespace: %w", back))
			return
		}
		runtime.UnlockOSThread()
	}()
	return fn()
}

// enter moves the calling thread to the namespace. Control ensures that the descriptor is not closed meanwhile.
func enter(f *os.File) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var setns error
	if err := conn.Control(func(fd uintptr) { setns = unix.Setns(int(fd), unix.CLONE_NEWNET) }); err != nil {
		return os.ErrClosed // the only possible error
	}
	return setns
}

// OpenContainer opens a network namespace, which must not be that of the calling thread.
func OpenContainer(path string) (*Handle, error) {
	ns, err := Open(path)
	if err != nil {
		return nil, err
	}
	if err := notOurs(ns); err != nil {
		_ = ns.Close()
		return nil, privilege.Wrap(err, path)
	}
	return ns, nil
}

// IsOwn reports whether a path leads to the network namespace of the calling thread.
func IsOwn(path string) bool {
	ns, err := OpenContainer(path)
	if err == nil {
		_ = ns.Close()
	}
	return errors.Is(err, ErrOwn)
}

func notOurs(ns *Handle) error {
	own, errOwn := os.Stat(threadNetNS)
	other, err := ns.f.Stat()
	if err = errors.Join(errOwn, err); err == nil && os.SameFile(own, other) {
		return ErrOwn
	}
	return err
}

package firewall

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The kernel's interface for iptables-legacy consists of socket options, which read and replace a
// table as a whole. See linux/netfilter_ipv4/ip_tables.h and linux/netfilter_ipv6/ip6_tables.h.
// The libraries for iptables run the program, which the host may not have.
const (
	xtGetInfo, xtGetEntries     = 64, 65
	xtSetReplace, xtAddCounters = 64, 65
)

// xtLockFile is the lock that the iptables programs hold from reading a table until they have
// replaced it.
var xtLockFile = "/run/xtables.lock"

// xtLockTimeout is how long the removal of rules waits for the lock, which kube-proxy can hold for
// many seconds. A running daemon never waits, because attaching a container may wait for the daemon.
const xtLockTimeout = time.Minute

var errLocked = errors.New("another program holds the lock")

// xtInfo is struct ipt_getinfo.
type xtInfo struct {
	Name                 [32]byte
	Hooks                uint32
	HookEntry, Underflow [unix.NF_INET_NUMHOOKS]uint32
	Entries, Size        uint32
}

// xtReplacement is struct ipt_replace. The entries follow it.
type xtReplacement struct {
	Name                 [32]byte
	Hooks, Entries, Size uint32
	HookEntry, Underflow [unix.NF_INET_NUMHOOKS]uint32
	OldEntries           uint32
	Counters             unsafe.Pointer // to a buffer that receives the counters of the old entries
}

// editLegacy lets edit change a table of iptables-legacy, and atomically replaces the table if edit
// returns true. It may call edit several times. A table that is not in use is left alone. The
// error wraps errLocked if the lock was not free within the time to wait.
func editLegacy(v *xtVersion, name string, wait time.Duration, edit func(*xtTable) (changed bool, err error)) error {
	// Nearly all calls change nothing, and need not wait for the lock.
	if t, err := editedCopy(v, name, edit); t == nil {
		return err
	}

	unlock, err := lockLegacy(wait)
	if err != nil {
		return fmt.Errorf("%s: %w", v.program, err)
	}
	defer unlock()

	// The kernel returns EAGAIN if a program that does not share our lock has changed the number of
	// entries since we read them.
	for range forwardAttempts {
		var t *xtTable
		t, err = editedCopy(v, name, edit)
		if t == nil {
			return err
		}
		err = t.write()
		if !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("%s: replace table %s: %w", v.program, name, err)
	}
	return nil
}

// editedCopy reads a table and applies edit. It returns nil unless the table needs to be written.
func editedCopy(v *xtVersion, name string, edit func(*xtTable) (bool, error)) (*xtTable, error) {
	t, err := readLegacy(v, name)
	if t == nil {
		return nil, err
	}
	if changed, err := edit(t); !changed || err != nil {
		return nil, err
	}
	return t, nil
}

// lockLegacy takes the lock of the iptables programs.
func lockLegacy(wait time.Duration) (unlock func(), err error) {
	file, err := os.OpenFile(xtLockFile, os.O_RDONLY|os.O_CREATE, 0o600)
	if errors.Is(err, os.ErrPermission) || errors.Is(err, unix.EROFS) || errors.Is(err, os.ErrNotExist) {
		// In a user namespace, or with a read-only or missing /run, there is no lock that other
		// programs could take.
		return func() {}, nil
	}
	if err != nil {
		return nil, err
	}

	for end := time.Now().Add(wait); ; time.Sleep(10 * time.Millisecond) {
		err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch {
		case err == nil:
			return func() { _ = file.Close() }, nil
		case !errors.Is(err, unix.EWOULDBLOCK):
			return nil, errors.Join(fmt.Errorf("lock %s: %w", xtLockFile, err), file.Close())
		case !time.Now().Before(end):
			return nil, errors.Join(fmt.Errorf("%w %s", errLocked, xtLockFile), file.Close())
		}
	}
}

// readLegacy reads a table of iptables-legacy. It returns nil if the table is not in use.
func readLegacy(v *xtVersion, name string) (*xtTable, error) {
	// Asking for an unused table would make the kernel create it.
	used, _ := os.ReadFile("/proc/thread-self/net/" + v.namesFile) // missing without iptables-legacy
	if !slices.Contains(strings.Fields(string(used)), name) {
		return nil, nil
	}

	// The kernel returns EAGAIN if the table's size has changed between the two requests.
	var t *xtTable
	var err error
	for range forwardAttempts {
		t, err = v.read(name)
		if !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%s: read table %s: %w", v.program, name, err)
	}
	return t, nil
}

func (v *xtVersion) read(name string) (*xtTable, error) {
	var info xtInfo
	copy(info.Name[:], name)
	if err := v.get(xtGetInfo, bytesOf(&info)); err != nil {
		return nil, err
	}

	header := xtRequest(info.Name, info.Size)
	buf := append(header, make([]byte, info.Size)...)
	if err := v.get(xtGetEntries, buf); err != nil {
		return nil, err
	}
	return parseLegacy(v, info, buf[len(header):])
}

// write replaces the kernel's table. The remaining rules keep their counters.
func (t *xtTable) write() error {
	info, entries, origins := t.encode()
	old := make([]byte, xtCounterSize*t.info.Entries)
	request := xtReplacement{
		Name: info.Name, Hooks: info.Hooks, Entries: info.Entries, Size: info.Size,
		HookEntry: info.HookEntry, Underflow: info.Underflow,
		OldEntries: t.info.Entries, Counters: unsafe.Pointer(&old[0]),
	}

	// The request is copied as bytes, so the runtime would not adjust the pointer if old moved.
	var pinner runtime.Pinner
	pinner.Pin(&old[0])
	defer pinner.Unpin()
	if err := t.version.set(xtSetReplace, append(xtPadded(bytesOf(&request)), entries...)); err != nil {
		return err
	}

	counters := xtRequest(info.Name, info.Entries)
	for _, origin := range origins {
		if origin == xtAdded {
			counters = append(counters, make([]byte, xtCounterSize)...)
		} else {
			counters = append(counters, old[origin*xtCounterSize:][:xtCounterSize]...)
		}
	}
	_ = t.version.set(xtAddCounters, counters) // the rules are in effect, which matters more
	return nil
}

// xtRequest returns the header of struct ipt_get_entries or xt_counters_info.
func xtRequest(table [32]byte, n uint32) []byte {
	return xtPadded(binary.NativeEndian.AppendUint32(table[:], n))
}

func bytesOf[T any](p *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(p)), unsafe.Sizeof(*p)) }

func (v *xtVersion) get(option int, value []byte) error {
	return v.withSocket("getsockopt", func(fd int) error {
		length := uint32(len(value))
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), uintptr(v.level), uintptr(option),
			uintptr(unsafe.Pointer(&value[0])), uintptr(unsafe.Pointer(&length)), 0)
		if errno != 0 {
			return errno
		}
		return nil
	})
}

func (v *xtVersion) set(option int, value []byte) error {
	return v.withSocket("setsockopt", func(fd int) error {
		return unix.SetsockoptString(fd, v.level, option, string(value))
	})
}

// withSocket makes a system call on a new socket. Any socket of the IP version will do, and a UDP
// socket does not require CAP_NET_RAW.
func (v *xtVersion) withSocket(call string, f func(fd int) error) error {
	fd, err := unix.Socket(v.domain, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)

	return os.NewSyscallError(call, f(fd))
}

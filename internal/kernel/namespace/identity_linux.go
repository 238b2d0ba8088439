package namespace

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Identity returns the identity of the namespace. It needs the same privileges as [Handle.Do].
func (n *Handle) Identity() (Identity, error) {
	var st unix.Stat_t
	if err := unix.Fstat(n.Fd(), &st); err != nil {
		return Identity{}, fmt.Errorf("identify %s: %w", n.f.Name(), err)
	}
	boot, err := bootID()
	if err != nil {
		return Identity{}, fmt.Errorf("identify %s: %w", n.f.Name(), err)
	}
	id := Identity{Boot: boot, Inode: st.Ino}
	if err := n.Do(func() (err error) { id.Cookie, err = cookie(); return err }); err != nil {
		return Identity{}, fmt.Errorf("identify %s: %w", n.f.Name(), err)
	}
	return id, nil
}

// knownBoot caches the result of bootID. Every visit to a namespace checks its identity, and a process
// does not outlive a boot.
var knownBoot atomic.Pointer[string]

// bootID returns the ID of the current boot, or "" if a sandbox hides it.
func bootID() (string, error) {
	if id := knownBoot.Load(); id != nil {
		return *id, nil
	}

	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}

	id := strings.TrimSpace(string(text))
	knownBoot.Store(&id)
	return id, nil
}

// cookie returns the cookie of the calling thread's namespace, or 0 if the kernel does not reveal cookies.
func cookie() (uint64, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	value, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
	if errors.Is(err, unix.ENOPROTOOPT) {
		return 0, nil
	}
	return value, err
}

// Inode returns the inode number of the namespace at a path, or 0 if there is no such file. It is much cheaper
// than [Identify], and is enough to recognize a namespace that is known to exist.
func Inode(path string) uint64 {
	var st unix.Stat_t
	_ = unix.Stat(path, &st)
	return st.Ino
}

// Search looks for a path that leads to a namespace: a name, a sandbox of Docker, or a process. It returns "" if it
// finds no path. Its cost grows with the number of processes.
func Search(id Identity) string {
	for path := range Paths() {
		if Inode(path) == id.Inode && !(Ref{path, id}).Gone() {
			return path
		}
	}
	return ""
}

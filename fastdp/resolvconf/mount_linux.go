package resolvconf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// maxLinks is the kernel's limit on the symbolic links in a path.
const maxLinks = 40

func mount(pid int, server netip.Addr, domain string) error {
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer namespace.Close()
	theirs, err := namespace.Stat()
	if err != nil {
		return err
	}
	ours, err := os.Stat("/proc/self/ns/mnt")
	if err != nil {
		return err
	}
	if os.SameFile(ours, theirs) {
		return errors.New("it shares this program's mount namespace; start it with CLONE_NEWNS")
	}
	return onSpareThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil { // setns refuses a thread that shares its root directory
			return os.NewSyscallError("unshare", err)
		}
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("setns", err)
		}
		unix.Umask(0o022) // it applies only to this thread now
		return mountHere(server, domain)
	})
}

// onSpareThread calls f on a thread that exits afterwards, so that f may change the thread for good.
func onSpareThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread never exits, and /proc/self describes it. While this goroutine holds
			// the main thread, the next goroutine gets another thread.
			defer runtime.UnlockOSThread()
			done <- onSpareThread(f)
			return
		}
		done <- f()
	}()
	return <-done
}

// mountHere changes the mount namespace of the calling thread.
func mountHere(server netip.Addr, domain string) error {
	files, err := Files(os.DirFS("/etc"), server, domain)
	if err != nil {
		return err
	}
	// A new namespace inherits shared mounts, through which the changes below would reach the host.
	if err := mountOn("/", "", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return err
	}
	targets := map[string]string{}
	for name := range files {
		targets[name] = followLinks("/etc/" + name) // first, because /run may hold some of the links
	}
	if err := mountOn("/run", "tmpfs", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil {
		return err
	}
	if info, err := os.Lstat("/var/run"); err == nil && info.IsDir() { // it is usually a link to /run
		if err := mountOn("/var/run", "/run", "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}
	for name, content := range files {
		if err := replace(targets[name], content); err != nil {
			return err
		}
	}
	return nil
}

// followLinks returns the file to which a path leads, or the first file on the way that is in /run. The
// file need not exist.
func followLinks(path string) string {
	for range maxLinks {
		target, err := os.Readlink(path)
		if err != nil || inRun(path) {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(path), target)
		}
		path = filepath.Clean(target)
	}
	return path
}

func inRun(path string) bool {
	return strings.HasPrefix(path, "/run/") || strings.HasPrefix(path, "/var/run/")
}

// replace gives a file new content in this mount namespace. It writes only to the private /run.
func replace(path string, content []byte) error {
	private := path
	if !inRun(path) {
		private = filepath.Join("/run/overweave", path)
	}
	if err := os.MkdirAll(filepath.Dir(private), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(private, content, 0o644); err != nil {
		return err
	}
	if private == path {
		return nil
	}
	return mountOn(path, private, "", unix.MS_BIND, "")
}

func mountOn(target, source, fsType string, flags uintptr, options string) error {
	if err := unix.Mount(source, target, fsType, flags, options); err != nil {
		return &os.PathError{Op: "mount", Path: target, Err: err}
	}
	return nil
}

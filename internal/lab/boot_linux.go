package lab

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

const (
	// bootMark is the environment variable that identifies a guest's init process. Its value is the
	// path of the file with the bootOrders.
	bootMark = "OVERWEAVE_LAB_BOOT"

	rootMount = "/root"
	// mountOptions are the 9p options for mounting the host's directories. The caller appends the
	// cache mode.
	mountOptions = "trans=virtio,version=9p2000.L,msize=262144,cache="
	// guestTemp is the directory for temporary files in the guest. The 9p file system of the root does not support Unix sockets.
	guestTemp = "/run/tmp"
	failed    = 125                // exit code if the command did not start, or was killed by a signal
	exitMark  = "init: exit code " // precedes the exit code in the console log
	drainTime = 10 * time.Second
	// timerSlack is how late the timers of a guest's processes may fire. The runtime of a busy Go
	// program wakes a thread every 20 µs, which would otherwise consume much of the guest's CPU
	// time.
	timerSlack = time.Millisecond
)

// bootOrders is the configuration of a guest's init process. It is passed as a JSON file.
type bootOrders struct {
	Modules  []string // paths in the initramfs, in load order; empty if the root is already the host's
	Modprobe []string // optional command that loads further modules, as arguments for env(1)
	Preload  []string // modules that this command loads at boot
	Shared   string   // directory in which the guest sees changes by the host immediately
	Programs string   // optional root directory whose programs and libraries replace the host's
	Output   string   // serial line for the command's output
	Lifeline string   // optional serial line that hangs up when the guest's parent process exits
	Scratch  string   // optional directory to remove at shutdown
	Args     []string
	Env      []string
	Dir      string
}

// modprobe returns the command that loads kernel modules from below root, as arguments for env(1).
func modprobe(root string) []string {
	unpacked, missing := toolbox.Qemu().Path("root")
	program := filepath.Join(unpacked, "usr/sbin/modprobe")
	if _, err := os.Stat(program); missing != nil || err != nil {
		return []string{"/sbin/modprobe", "-d", root} // kmod is installed
	}
	return []string{"LD_LIBRARY_PATH=" + filepath.Join(unpacked, "usr/lib/x86_64-linux-gnu"), program, "-d", root}
}

// Boot acts as the init process, and never returns, if this process is PID 1 of a guest. Otherwise
// it does nothing. [ReexecOnKernel] and package labtest call it.
func Boot() {
	if os.Getpid() != 1 || os.Getenv(bootMark) == "" {
		return
	}
	var orders bootOrders
	file := os.Getenv(bootMark)
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &orders)
	}
	code := failed
	if err == nil {
		code, err = orders.run(func() { orders.leave(file, failed) })
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "init:", err)
		code = failed
	}
	orders.leave(file, code)
}

// leave prints the exit code and powers the guest off. It first removes the guest's temporary
// files, because the process that started the guest may have exited and cannot clean up. file is
// the path of the orders.
func (orders bootOrders) leave(file string, code int) {
	_ = unix.Kill(-1, unix.SIGKILL) // kill all other processes, so that they create no more files
	if orders.Scratch != "" {
		_ = os.RemoveAll(orders.Scratch)
	}
	if file != bootFile {
		_ = os.RemoveAll(filepath.Dir(file))
	}
	unix.Sync()
	fmt.Fprintf(os.Stderr, "\n%s%d\n", exitMark, code)
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
}

// guestResult parses the command's exit code from the console log of a guest that has exited.
func guestResult(console *os.File) (int, error) {
	size, err := console.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, err
	}
	said := make([]byte, min(size, maxConsole))
	n, _ := console.ReadAt(said, size-int64(len(said)))
	said = bytes.TrimSpace(said[:n])
	_, after, ended := strings.Cut(string(said), exitMark)
	var code int
	if _, err := fmt.Sscan(after, &code); !ended || err != nil {
		return 0, fmt.Errorf("guest exited without reporting an exit code: %s", said)
	}
	return code, nil
}

// run mounts the file systems and runs the command. It calls end if the lifeline hangs up.
func (orders bootOrders) run(end func()) (code int, err error) {
	for _, file := range orders.Modules {
		if err := loadModule(filepath.Join("/", file)); err != nil {
			return 0, fmt.Errorf("module %s: %w", file, err)
		}
	}
	root := "/"
	if len(orders.Modules) > 0 {
		root = rootMount
		if err := mountHost(orders.Shared); err != nil {
			return 0, err
		}
	}
	if err := enterRoot(root); err != nil {
		return 0, err
	}
	if orders.Programs != "" {
		if err := replacePrograms(orders.Programs); err != nil {
			return 0, err
		}
	}
	if orders.Lifeline != "" {
		line, err := openOutput(orders.Lifeline)
		if err != nil {
			return 0, err
		}
		go func() {
			_, _ = line.Read(make([]byte, 1))
			end()
		}()
	}
	if orders.Modprobe != nil {
		if err := useModules(orders.Modprobe, orders.Preload); err != nil {
			return 0, err
		}
	}
	out, err := openOutput(orders.Output)
	if err != nil {
		return 0, err
	}
	if err := RelaxTimers(); err != nil {
		return 0, err
	}
	cmd := exec.Command(orders.Args[0], orders.Args[1:]...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = append(orders.Env, "TMPDIR="+guestTemp), orders.Dir, out, out
	if err := cmd.Run(); cmd.ProcessState == nil {
		return 0, err
	}
	drain(out)
	if code = cmd.ProcessState.ExitCode(); code < 0 {
		code = failed
	}
	return code, nil
}

// RelaxTimers raises the timer slack of the processes that the calling goroutine starts, which saves much
// CPU time in a guest. They inherit the slack from the thread, so the goroutine stays locked to its thread.
func RelaxTimers() error {
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0); err != nil {
		return fmt.Errorf("setting the timer slack: %w", err)
	}
	return nil
}

// guestModules are the modules that a guest for tests loads at boot. Loading them on demand, one by one, is
// slow on an emulated CPU. tun cannot be loaded on demand at all, because its device file does not
// exist until then.
var guestModules = []string{
	"tun", "veth", "bridge", "br_netfilter", "vxlan", "openvswitch", "vport_vxlan", "vport_geneve", "nf_conntrack_netlink",
	"xfrm_user", "esp4", "esp6", "aesni_intel", "gcm", "seqiv", "echainiv", "ctr", "ghash_generic", "aes_generic",
	"hmac", "sha512_generic", "drbg", "jitterentropy_rng", "sch_netem", "sch_tbf", "nf_tables", "nft_chain_nat", "nft_compat", "nft_ct", "nft_masq", "xt_comment", "xt_conntrack",
}

// useModules loads the modules in preload with the given command, and makes that command the kernel's
// modprobe helper for any further modules.
func useModules(modprobe, preload []string) error {
	const helper = "/run/modprobe" // a script, because the kernel calls it without the necessary arguments
	script := "#!/bin/sh\nexec env '" + strings.Join(modprobe, "' '") + "' \"$@\"\n"
	if err := os.WriteFile(helper, []byte(script), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile("/proc/sys/kernel/modprobe", []byte(helper), 0); err != nil {
		return err
	}
	out, err := exec.Command(helper, append([]string{"-a", "-q"}, preload...)...).CombinedOutput()
	if _, missing := os.Stat("/dev/net/tun"); missing != nil {
		return fmt.Errorf("modprobe: %w: %s", errors.Join(err, missing), out)
	}
	return nil
}

// loadModule loads a module from a file, which may be compressed.
func loadModule(file string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	flags := 0
	if !strings.HasSuffix(file, ".ko") {
		flags = unix.MODULE_INIT_COMPRESSED_FILE
	}
	return unix.FinitModule(int(f.Fd()), "", flags)
}

// mountHost mounts the host's file system. The guest sees later changes by the host only in the
// shared directory. It caches all other files, which makes it much faster.
func mountHost(shared string) error {
	if err := unix.Mount(rootTag, rootMount, "9p", 0, mountOptions+"loose"); err != nil {
		return fmt.Errorf("mounting the files of the host: %w", err)
	}
	if err := unix.Mount(sharedTag, filepath.Join(rootMount, shared), "9p", 0, mountOptions+"mmap"); err != nil {
		return fmt.Errorf("mounting %s: %w", shared, err)
	}
	return nil
}

// enterRoot mounts the guest's own /proc, /sys, /dev and /run below root, which holds the host's
// files, and then makes root the root directory.
func enterRoot(root string) error {
	for _, m := range []struct {
		kind, dir string
		optional  bool
	}{
		{"proc", "/proc", false},
		{"sysfs", "/sys", false},
		{"devtmpfs", "/dev", false},
		{"devpts", "/dev/pts", true},
		{"tmpfs", "/dev/shm", true},
		{"tmpfs", "/run", false},
	} {
		dir := filepath.Join(root, m.dir)
		if m.optional {
			_ = os.Mkdir(dir, 0o755)
		}
		err := unix.Mount(m.kind, dir, m.kind, 0, "")
		if err != nil && !errors.Is(err, unix.EBUSY) && !m.optional { // some kernels have mounted /dev already
			return fmt.Errorf("mounting %s: %w", m.dir, err)
		}
	}
	_ = os.Symlink("/proc/self/fd", filepath.Join(root, "dev/fd"))
	_ = os.Symlink("/proc/self/fd/0", filepath.Join(root, "dev/stdin"))
	_ = os.Mkdir(filepath.Join(root, "run/netns"), 0o755)
	if err := os.Mkdir(filepath.Join(root, guestTemp), 0o777); err != nil {
		return err
	}
	if root == "/" {
		return loopbackUp()
	}
	if err := os.Chdir(root); err != nil {
		return err
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return err
	}
	if err := unix.Chroot("."); err != nil {
		return err
	}
	if err := os.Chdir("/"); err != nil {
		return err
	}
	return loopbackUp()
}

// replacePrograms mounts the programs and libraries below root over the host's.
func replacePrograms(root string) error {
	for _, dir := range []string{"/usr/bin", "/usr/sbin", "/usr/lib", "/bin", "/sbin", "/lib"} {
		if err := unix.Mount(filepath.Join(root, dir), dir, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mounting %s: %w", dir, err)
		}
	}
	return nil
}

// openOutput opens a serial line in raw mode.
func openOutput(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, err
	}
	mode, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	if err != nil {
		return nil, err
	}
	mode.Oflag &^= unix.OPOST
	mode.Lflag &^= unix.ECHO | unix.ICANON | unix.ISIG
	return f, unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, mode)
}

// drain waits up to drainTime for a serial line to transmit its buffer. The timeout is needed
// because the ioctl blocks forever if the host has stopped reading.
func drain(line *os.File) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = unix.IoctlSetInt(int(line.Fd()), unix.TCSBRK, 1)
	}()
	select {
	case <-done:
	case <-time.After(drainTime):
	}
}

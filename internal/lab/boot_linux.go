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
)

const (
	// bootMark is the environment variable that identifies the first process of a guest. It has the path of the bootOrders.
	bootMark = "OVERWEAVE_LAB_BOOT"

	rootMount = "/root"
	// mountOptions are the options for mounting directories of the host. The cache mode follows them.
	mountOptions = "trans=virtio,version=9p2000.L,msize=262144,cache="
	// guestTemp is the directory for temporary files in the guest. The 9p file system of the root does not support Unix sockets.
	guestTemp = "/run/tmp"
	failed    = 125                // exit code if the command did not run, or a signal has ended it
	exitMark  = "init: exit code " // before the exit code, on the console
	drainTime = 10 * time.Second
	// timerSlack is by how much the timers of processes in a guest may be late. The runtime of a busy Go program wakes a thread every 20 µs,
	// which would keep a guest busy.
	timerSlack = time.Millisecond
)

// bootOrders tell the first process of a guest what to do. They are a file in JSON.
type bootOrders struct {
	Modules  []string // paths in the initramfs, in loading order; none: the root directory has the files of the host already
	Modprobe []string // command that loads other modules, as arguments of env
	Shared   string   // directory in which the guest sees changes by the host immediately
	Lifeline string   // serial line that is hung up when nobody needs the guest any more; "": none
	Scratch  string   // folder to remove at the end; "": none
	Args     []string
	Env      []string
	Dir      string
}

// modprobe returns the command that loads the modules below a root directory, as arguments of env.
func modprobe(root string) []string {
	toolbox, _ := Toolbox() // without it there is no guest
	unpacked := filepath.Join(toolbox, "root")
	program := filepath.Join(unpacked, "usr/sbin/modprobe")
	if _, err := os.Stat(program); err != nil {
		program = "/sbin/modprobe"
	}
	return []string{"LD_LIBRARY_PATH=" + filepath.Join(unpacked, "usr/lib/x86_64-linux-gnu"), program, "-d", root}
}

// Boot runs the init process of a guest if this process was started as such, and then does not return. Otherwise it does nothing.
// [ReexecOnKernel] and package labtest call it.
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

// leave stops the guest, and removes its files: the process that started it may have ended. file has the orders.
func (orders bootOrders) leave(file string, code int) {
	_ = unix.Kill(-1, unix.SIGKILL) // all other processes, which could write more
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

// guestResult returns the exit code of the command after the guest has ended.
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
		return 0, fmt.Errorf("the guest ended without an answer: %s", said)
	}
	return code, nil
}

// run mounts the file systems and runs the command. It calls end if nobody needs the guest any more.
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
	if err := useModules(orders.Modprobe); err != nil {
		return 0, err
	}
	out, err := openOutput("/dev/ttyS1")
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

// guestModules are the modules loaded at the start. Loading them one by one when they are needed is slow on an emulated
// processor. The kernel does not load tun automatically, because its device file would be missing.
var guestModules = []string{
	"tun", "veth", "bridge", "br_netfilter", "vxlan", "openvswitch", "vport_vxlan", "vport_geneve", "nf_conntrack_netlink",
	"xfrm_user", "esp4", "esp6", "aesni_intel", "gcm", "seqiv", "echainiv", "ctr", "ghash_generic", "aes_generic",
	"hmac", "sha512_generic", "drbg", "jitterentropy_rng", "sch_netem", "sch_tbf", "nf_tables", "nft_chain_nat", "nft_compat", "nft_ct", "nft_masq", "xt_comment", "xt_conntrack",
}

// useModules loads modules with a command, and configures it as the kernel's modprobe helper for further modules.
func useModules(modprobe []string) error {
	const helper = "/run/modprobe" // a script, because the kernel calls it without the necessary arguments
	script := "#!/bin/sh\nexec env '" + strings.Join(modprobe, "' '") + "' \"$@\"\n"
	if err := os.WriteFile(helper, []byte(script), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile("/proc/sys/kernel/modprobe", []byte(helper), 0); err != nil {
		return err
	}
	out, err := exec.Command(helper, append([]string{"-a", "-q"}, guestModules...)...).CombinedOutput()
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

// mountHost mounts the files of the host. Only in the shared directory does the guest see later changes by the host. It caches all
// other files, which makes it much faster.
func mountHost(shared string) error {
	if err := unix.Mount(rootTag, rootMount, "9p", 0, mountOptions+"loose"); err != nil {
		return fmt.Errorf("mounting the files of the host: %w", err)
	}
	if err := unix.Mount(sharedTag, filepath.Join(rootMount, shared), "9p", 0, mountOptions+"mmap"); err != nil {
		return fmt.Errorf("mounting %s: %w", shared, err)
	}
	return nil
}

// enterRoot makes a directory with the files of the host the root directory, with separate file systems for the kernel's interfaces and
// temporary files.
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

// drain waits until a serial line has sent its buffer. It does not return if the other side no longer reads.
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

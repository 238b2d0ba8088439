package docker

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

//go:embed boot.sh
var bootScript string

// systemd is the init system of a [Machine]. It comes from this system.
const systemd = "/usr/lib/systemd/systemd"

// machineTools is where boot.sh mounts the toolbox.
const machineTools = "/opt/tools"

// Machine is a computer with systemd and Docker that can be rebooted. It has its own disk, and Debian's
// units start its engine. Each boot needs a new lab host, because a reboot loses the network's devices
// and rules. A Machine requires root privileges, and is not safe for concurrent use.
type Machine struct {
	cfg    MachineConfig
	tools  string
	cgroup string // confines systemd

	host *lab.Host
	boot *lab.Cmd // the parent of systemd; nil while the machine is off
	init int      // the process ID of systemd, outside the machine
}

// MachineConfig configures a [Machine].
type MachineConfig struct {
	Name   string // host name
	Engine Generation
	Dir    string   // an empty directory, which becomes the disk
	Env    []string // variables for all commands and services

	// Sandboxed lists the units that must see the machine's boot ID although they have a sandbox. systemd
	// mounts a new /proc for such a unit, which would show the boot ID of the shared kernel.
	Sandboxed []string
}

// MachineMissing returns an error if this system cannot run a [Machine].
func MachineMissing() error {
	_, errSystemd := os.Stat(systemd)
	_, errCgroups := cgroupHierarchy()
	return errors.Join(errSystemd, errCgroups)
}

func cgroupHierarchy() (string, error) {
	for _, mount := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		if _, err := os.Stat(filepath.Join(mount, "cgroup.controllers")); err == nil {
			return mount, nil
		}
	}
	return "", errors.New("no cgroup2 hierarchy for systemd")
}

// NewMachine returns a machine that is switched off. Docker is enabled, and has no images.
func NewMachine(c MachineConfig) (m *Machine, err error) {
	m = &Machine{cfg: c}
	if m.tools, err = toolbox.Root(); err != nil {
		return nil, err
	}
	return m, m.writeDisk()
}

// Path returns the path at which this process finds a file of the machine's disk. It does not apply to
// /usr, /run and /tmp, which exist only while the machine runs.
func (m *Machine) Path(path string) string { return filepath.Join(m.cfg.Dir, "root", path) }

// Root returns the root directory of the running machine, with all its mounts. Its absolute symbolic links
// are valid only after a chroot.
func (m *Machine) Root() string { return fmt.Sprintf("/proc/%d/root", m.init) }

// Program returns the path at which the machine finds a program of a tool.
func (*Machine) Program(tool toolbox.Tool, name string) string {
	return filepath.Join(binOf(tool, machineTools), name)
}

// Boot switches the machine on, and waits until systemd has started all enabled units.
func (m *Machine) Boot(ctx context.Context, host *lab.Host) error {
	hierarchy, err := cgroupHierarchy()
	if err != nil {
		return err
	}
	if m.cgroup, err = os.MkdirTemp(hierarchy, "overweave-machine-"); err != nil {
		return err
	}
	const enter = `echo $$ >"$0/cgroup.procs" && exec unshare --mount --pid --uts --ipc --cgroup --fork --kill-child sh -c "$@"`
	boot := host.Command(context.Background(), "sh", "-c", enter, m.cgroup, bootScript, "boot.sh", m.cfg.Dir, m.tools)
	var stderr bytes.Buffer
	boot.Stderr = &stderr
	out, err := boot.StdoutPipe()
	if err != nil {
		return err
	}
	if err := boot.Start(); err != nil {
		return err
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return errors.Join(boot.Wait(), fmt.Errorf("boot %s: %s", m.cfg.Name, &stderr))
	}
	m.host, m.boot = host, boot
	if m.init, err = childOf(boot); err != nil {
		return err
	}
	for m.Command(ctx, "systemctl", "is-active", "multi-user.target").Run() != nil {
		select {
		case <-ctx.Done():
			return fmt.Errorf("boot %s: %w", m.cfg.Name, ctx.Err())
		case <-time.After(2 * startPoll):
		}
	}
	return nil
}

// Command returns a command that runs on the machine as root, in root's home directory.
func (m *Machine) Command(ctx context.Context, name string, args ...string) *lab.Cmd {
	enter := []string{"--target", fmt.Sprint(m.init), "--mount", "--pid", "--uts", "--ipc", "--", "env", "--chdir=/root", name}
	c := m.host.Command(ctx, "nsenter", append(enter, args...)...)
	c.Env = m.environment()
	return c
}

func (m *Machine) environment() []string {
	path := slices.Concat([]string{"/usr/local/bin"}, m.cfg.Engine.searchPath(machineTools), []string{"/usr/sbin", "/usr/bin"})
	return append([]string{"PATH=" + strings.Join(path, ":"), "HOME=/root"}, m.cfg.Env...)
}

// Import creates a BusyBox image that runs the given shell command, and stops without delay.
func (m *Machine) Import(ctx context.Context, image, command string) error {
	files, err := busybox(ctx, m.host.Command)
	if err != nil {
		return err
	}
	// The first process of a container ignores the signals that it does not handle.
	load := m.Command(ctx, "docker", "import", "--change", "CMD trap exit TERM; ("+command+") & wait", "-", image)
	load.Stdin = bytes.NewReader(files)
	if out, err := load.CombinedOutput(); err != nil {
		return fmt.Errorf("import the image %s: %w: %s", image, err, out)
	}
	return nil
}

// Shutdown makes systemd stop all units in order, and waits until the machine is off.
func (m *Machine) Shutdown(ctx context.Context) error {
	boot := m.boot
	defer context.AfterFunc(ctx, func() { _ = boot.Process.Kill() })()
	if out, err := m.Command(ctx, "systemctl", "start", "--no-block", "off.service").CombinedOutput(); err != nil {
		return fmt.Errorf("shut down %s: %w: %s", m.cfg.Name, err, out)
	}
	_ = boot.Wait() // it reports how systemd has exited, which may be by a signal
	return errors.Join(ctx.Err(), m.PowerOff())
}

// PowerOff kills all processes of the machine at once. It does nothing if the machine is off.
func (m *Machine) PowerOff() error {
	if m.boot != nil {
		_ = m.boot.Process.Kill() // it may have exited
		_ = m.boot.Wait()
		m.boot = nil
	}
	// The kernel kills the remaining processes in the background.
	for end := time.Now().Add(time.Minute); m.cgroup != ""; time.Sleep(startPoll) {
		if err := removeCgroup(m.cgroup); err == nil {
			m.cgroup = ""
		} else if time.Now().After(end) {
			return err
		}
	}
	return nil
}

// removeCgroup removes a control group and its descendants. It fails if they have processes.
func removeCgroup(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.IsDir() {
			err = errors.Join(err, removeCgroup(filepath.Join(dir, e.Name())))
		}
	}
	return errors.Join(err, os.NewSyscallError("rmdir "+dir, syscall.Rmdir(dir)))
}

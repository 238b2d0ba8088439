// Package docker runs Docker engines on the hosts of a lab. Each host has its own network and PID
// namespaces, and its own /run, where Docker keeps its socket and looks for plugins. Several
// engines and daemons on one machine therefore behave as if they were on separate machines.
//
//	h, err := docker.NewHost(labHost, docker.Current, dir)
//	defer h.Close()
//	err = h.StartEngine(ctx)
//	out, err := h.Command(ctx, "docker", "run", docker.Image, "hostname").Output()
package docker

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Host is a lab host with a Docker engine. All its processes are killed when it is closed, or when
// this process exits.
type Host struct {
	*lab.Host
	// Dir is a directory for files of the host.
	Dir string

	generation Generation
	path       string   // search path for programs
	init       *lab.Cmd // holds the namespaces
	engine     *lab.Cmd // nil while it is stopped
}

// enter is the script that becomes a host's init process. It mounts a private /run, and then reaps
// orphaned processes.
const enter = `mount --make-rprivate / && mount -t tmpfs tmpfs /run && mkdir -p /run/lock && echo ready && exec docker-init -s -- sleep infinity`

// NewHost gives a lab host its own PID namespace and /run. It requires root privileges.
func NewHost(host *lab.Host, g Generation, dir string) (*Host, error) {
	if err := g.Missing(); err != nil {
		return nil, err
	}
	tools, err := toolbox.Root()
	if err != nil {
		return nil, err
	}
	h := &Host{Host: host, Dir: dir, generation: g}
	h.path = strings.Join(append(g.searchPath(tools), os.Getenv("PATH")), string(filepath.ListSeparator))
	h.init = host.Command(context.Background(), "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", enter)
	h.init.Env = h.environment()
	h.init.Stderr = os.Stderr
	out, err := h.init.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := h.init.Start(); err != nil {
		return nil, err
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return nil, errors.Join(fmt.Errorf("host %s for Docker: %w", host.Name(), err), h.init.Wait())
	}
	return h, nil
}

func (h *Host) environment() []string {
	return append(os.Environ(), "PATH="+h.path, "DOCKER_CONFIG="+h.Dir, "DOCKER_HOST=")
}

// Command returns a command that runs on the host, in its root directory. Docker's programs are in its search path.
func (h *Host) Command(ctx context.Context, name string, args ...string) *lab.Cmd {
	namespaces := fmt.Sprintf("/proc/%d/ns/", h.init.Process.Pid)
	args = append([]string{"--mount=" + namespaces + "mnt", "--pid=" + namespaces + "pid_for_children", "--", name}, args...)
	c := h.Host.Command(ctx, "nsenter", args...)
	c.Env = h.environment()
	return c
}

// StartEngine starts the engine and waits until it responds. The containers and images of earlier
// runs are preserved. StartEngine does nothing if the engine is already running.
func (h *Host) StartEngine(ctx context.Context) error {
	if h.engine != nil {
		return nil
	}
	flags := []string{"--data-root", filepath.Join(h.Dir, "docker"), "--cgroup-parent", "/overweave-lab"}
	if h.generation == Current {
		flags = append(flags, "--seccomp-profile", "unconfined") // its runc is built without seccomp
	}
	log, err := os.OpenFile(h.Log(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	h.engine = h.Command(context.Background(), "dockerd", flags...)
	h.engine.Stdout, h.engine.Stderr = log, log
	if err := h.engine.Start(); err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func(engine *lab.Cmd) { exited <- engine.Wait() }(h.engine)
	for h.Command(ctx, "docker", "version").Run() != nil {
		select {
		case err := <-exited:
			h.engine = nil
			text, _ := os.ReadFile(h.Log()) // the log only adds detail
			return fmt.Errorf("the Docker engine exited at startup (%v); its log ends with:\n%s", err, text[max(0, len(text)-1000):])
		case <-ctx.Done():
			return fmt.Errorf("the Docker engine does not answer: %w; its log is %s", ctx.Err(), h.Log())
		case <-time.After(startPoll):
		}
	}
	return h.load(ctx)
}

const startPoll = 100 * time.Millisecond

// Resolve returns the path at which this process finds a file of the host, such as a namespace in its /run.
func (h *Host) Resolve(path string) string {
	return fmt.Sprintf("/proc/%d/root%s", h.init.Process.Pid, path)
}

// Log returns the path of the engine's log.
func (h *Host) Log() string { return filepath.Join(h.Dir, "dockerd.log") }

// StopEngine sends a signal to the engine and waits for it to exit. SIGTERM also stops the
// containers, whereas SIGKILL leaves them running.
func (h *Host) StopEngine(signal syscall.Signal) error {
	if h.engine == nil {
		return nil
	}
	if err := h.Signal(h.engine, signal); err != nil {
		return fmt.Errorf("stop the Docker engine: %w", err)
	}
	_ = h.engine.Wait() // the error only reports the signal
	h.engine = nil
	return nil
}

// Signal sends a signal to a command that is running on the host. Signalling c.Process instead
// would reach only nsenter, which is the command's parent.
func (h *Host) Signal(c *lab.Cmd, signal syscall.Signal) error {
	child, err := childOf(c)
	if err != nil {
		return err
	}
	return syscall.Kill(child, signal)
}

// childOf returns the ID of the only child of a command.
func childOf(c *lab.Cmd) (child int, err error) {
	pid := c.Process.Pid
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	if err != nil {
		return 0, err
	}
	if _, err := fmt.Sscan(string(children), &child); err != nil {
		return 0, fmt.Errorf("process %d has exited", pid)
	}
	return child, nil
}

// Close stops the engine, its containers, and all other processes on the host.
func (h *Host) Close() error {
	err := h.StopEngine(syscall.SIGTERM)
	_ = h.init.Process.Kill()
	_ = h.init.Wait()
	return err
}

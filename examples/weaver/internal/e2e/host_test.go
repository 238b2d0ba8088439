package e2e

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// host is a host of a lab with daemons as separate processes.
type host struct {
	*lab.Host
	t       *testing.T
	owner   *testing.T // the test at whose end daemons are killed; nil means t
	dir     string
	args    []string
	env     []string                    // added to the environment of daemons
	program string                      // of another version; empty: of this one
	docker  *docker.Host                // nil without an engine
	store   *daemontest.DescriptorStore // nil if daemons close their sockets when they end
	ended   chan struct{}               // closed when the latest daemon has ended
	log     string                      // the file with the latest daemon's log
}

func newHost(t *testing.T) *host { return addHost(t, labtest.New(t), "127.0.0.1") }

// addHost adds a host with an address at which its daemons listen.
func addHost(t *testing.T, l *lab.Lab, address string) *host {
	h, err := l.Host("host-" + address)
	require.NoError(t, err)
	dir := labtest.TempDir(t)
	return &host{Host: h, t: t, dir: dir, args: []string{
		"launch", "--host", address, "--no-dns", "--log-level", "error",
		"--http-addr", filepath.Join(dir, "sock"), "--db-prefix", filepath.Join(dir, "db-"), "--import=",
	}}
}

// command returns the command for a daemon with additional flags.
func (h *host) command(args ...string) *lab.Cmd {
	command := h.Command
	if h.docker != nil {
		command = h.docker.Command
	}
	cmd := command(context.Background(), cmp.Or(h.program, weaverPath(h.t)), append(h.args, args...)...)
	if h.env != nil {
		cmd.Env = append(cmd.Environ(), h.env...)
	}
	if h.store != nil {
		h.store.Supervise(cmd.Cmd)
	}
	return cmd
}

// start starts a daemon and waits until its control socket is open, or until it has ended.
func (h *host) start(args ...string) *lab.Cmd {
	h.t.Helper()
	owner := cmp.Or(h.owner, h.t)
	// go test would attribute output on our own stderr to any test, and drop it if that test passes.
	stderr, err := os.Create(filepath.Join(labtest.TempDir(owner), "stderr"))
	require.NoError(h.t, err)
	defer stderr.Close()
	cmd, ended := h.command(args...), make(chan struct{})
	cmd.Stderr, h.ended, h.log = stderr, ended, stderr.Name()
	require.NoError(h.t, cmd.Start())
	go func() {
		_ = cmd.Wait()
		close(ended)
	}()
	owner.Cleanup(func() { // before its files are removed
		if owner.Failed() && !chans.IsClosed(ended) {
			h.logStatus()
		}
		if h.docker != nil && !chans.IsClosed(ended) {
			_ = h.docker.Signal(cmd, syscall.SIGKILL)
		}
		_ = cmd.Process.Kill()
		<-ended
		said, err := os.ReadFile(stderr.Name())
		require.NoError(owner, err)
		if len(said) > 0 {
			owner.Logf("daemon of %s (%v):\n%s", h.Name(), cmd.ProcessState, said)
		}
		require.NotContains(owner, string(said), "WARNING: DATA RACE")
	})
	waitFor(h.t, func() bool {
		conn, err := net.Dial("unix", h.socket())
		if err == nil {
			conn.Close()
		}
		return err == nil || chans.IsClosed(ended)
	})
	return cmd
}

// logStatus adds the daemon's state to the output of a failed test, which may be hard to reproduce.
func (h *host) logStatus() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	for _, part := range []string{"", "connections"} {
		if text, err := h.client().StatusText(ctx, part); err == nil { // the test may have stopped the daemon
			h.t.Logf("status of %s:\n%s", h.Name(), text)
		}
	}
}

func (h *host) socket() string { return filepath.Join(h.dir, "sock") }

// devices returns the names of the host's network devices.
func (h *host) devices() (names []string) {
	require.NoError(h.t, h.Do(func() error {
		links, err := net.Interfaces()
		for _, l := range links {
			names = append(names, l.Name)
		}
		return err
	}))
	return names
}

// fails runs a daemon that must fail with a message of one line, and leave nothing behind.
func (h *host) fails(says string, args ...string) {
	h.t.Helper()
	before := h.devices()
	cmd := h.command(args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	require.NoError(h.t, cmd.Start())
	tooLong := time.AfterFunc(waitAtMost, func() { _ = cmd.Process.Kill() })
	require.Error(h.t, cmd.Wait())
	tooLong.Stop()
	require.Equal(h.t, 1, cmd.ProcessState.ExitCode(), stderr.String())
	require.Contains(h.t, stderr.String(), says)
	require.Equal(h.t, 1, strings.Count(strings.TrimSpace(stderr.String()), "\n")+1, stderr.String())
	require.Equal(h.t, before, h.devices())
	require.NoFileExists(h.t, h.socket())
}

// get requests a path from a daemon's control socket.
func get(t *testing.T, socket, path string) string {
	c := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	resp, err := c.Get("http://weaver" + path)
	require.NoError(t, err)
	defer resp.Body.Close()
	require.Equal(t, http.StatusOK, resp.StatusCode)
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return string(body)
}

package e2e

import (
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestBridgeOfKilledDaemon checks that the next daemon removes the devices of a killed one when they are no longer used. A bridge
// of another program stays.
func TestBridgeOfKilledDaemon(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for _, flag := range []string{"--no-tap=false", "--no-tap"} {
		h := newServer(t)
		c := h.container("c1")
		before := h.devices()
		daemon := h.start("--mode", "bridge", flag)
		h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
		end(t, daemon, syscall.SIGKILL)
		daemon = h.start("--mode", "bridge", flag)
		require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
		end(t, daemon, syscall.SIGTERM)
		require.Equal(t, before, h.devices())

		require.NoError(t, h.Do(func() error {
			_, err := device.EnsureBridge(device.Bridge{Name: "weave"})
			return err
		}))
		for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
			end(t, h.start("--mode", "bridge", flag), signal)
		}
		require.ElementsMatch(t, append(before, "weave"), h.devices())
	}
}

// TestOtherPort changes the type of the switch's port while a container is attached.
func TestOtherPort(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	c := h.container("c1")
	for _, flag := range []string{"--no-tap", "--no-tap=false", "--no-tap"} {
		daemon := h.start("--mode", "bridge", flag)
		h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
		end(t, daemon, syscall.SIGKILL)
	}
}

// TestKernelOtherMode changes the mode of a host, with and without an attached container, which must stay connected.
func TestKernelOtherMode(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	h := newServer(t)
	c := h.container("c1")
	before := h.devices()
	for _, flags := range [][]string{
		{"--mode", "bridge", "--no-tap"}, {"--mode", "bridged_fastdp"}, {"--mode", "bridge"}, {"--mode", "fastdp"}, {"--mode", "bridged_fastdp"}, {},
	} {
		h.attachedOnce(c, flags, syscall.SIGKILL)
	}
	h.attachedOnce(c, []string{"--mode", "bridge"}, syscall.SIGTERM)
	require.Equal(t, before, h.devices())

	var daemon *lab.Cmd
	for _, tt := range []struct{ flag, mode string }{
		{"bridged_fastdp", "bridged_fastdp"}, {"fastdp", "fastdp"}, {"", "fastdp"}, {"bridge", "bridge"}, {"bridged_fastdp", "bridged_fastdp"},
	} {
		if daemon != nil {
			end(t, daemon, syscall.SIGTERM)
		}
		daemon = h.start("--expose", "--mode", tt.flag)
		att := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
		waitFor(t, func() bool { return len(h.report().Bridge.Addresses) == 1 })
		requireReach(t, h.Namespace, c, att.Addresses[0].Addr())
		require.Equal(t, tt.mode, h.report().Bridge.Mode, "without a flag what the container is attached to")
	}
	require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
	end(t, daemon, syscall.SIGTERM)
	h.reset()
	require.Equal(t, before, h.devices())
}

// reset removes what stopped daemons have left on the host.
func (h *host) reset() {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() error {
		return daemon.Reset(daemon.Config{DBPrefix: filepath.Join(h.dir, "db-"), HTTPAddr: h.socket()})
	}))
}

// attachedOnce runs a daemon, attaches and detaches the container, and ends the daemon with a signal.
func (h *host) attachedOnce(c *lab.Namespace, flags []string, signal syscall.Signal) {
	h.t.Helper()
	daemon := h.start(flags...)
	h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
	require.NoError(h.t, h.client().Detach(h.t.Context(), api.DetachRequest{ID: "c1"}))
	end(h.t, daemon, signal)
}

// TestRangeInUse checks that a range is refused if it overlaps with a route of the host, except by the bridge itself.
func TestRangeInUse(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	first, second := addHost(t, l, "10.40.0.1"), addHost(t, l, "10.40.0.2")
	_, err := l.Link(first.Host, second.Host, lab.LinkConfig{A: netip.MustParsePrefix("10.40.0.1/24"), B: netip.MustParsePrefix("10.40.0.2/24")})
	require.NoError(t, err)
	first.fails("range 10.32.0.0/12 overlaps with a route of this host to 10.40.0.0/24 by")
	daemon := first.start("--ipalloc-range", "10.50.0.0/16", "--expose", "--ipalloc-init", "consensus=1")
	waitFor(t, func() bool { return len(first.report().Bridge.Addresses) == 1 })
	first.attach(api.AttachRequest{NetNS: first.container("c1").Path(), ID: "c1"})
	end(t, daemon, syscall.SIGKILL)
	end(t, first.start("--ipalloc-range", "10.50.0.0/16"), syscall.SIGKILL)
	end(t, first.start(), syscall.SIGTERM) // a container is there already

	end(t, second.start("--ipalloc-range", "10.50.0.0/16"), syscall.SIGTERM)
	require.NoError(t, second.Do(func() error {
		_, err := device.AddAddress("eth0", netip.MustParsePrefix("10.50.1.1/24"))
		return err
	}))
	second.fails("range 10.50.0.0/17 overlaps with a route of this host", "--ipalloc-range", "10.50.0.0/17")
	end(t, second.start("--ipalloc-range", "10.50.0.0/16"), syscall.SIGTERM) // after a reboot
}

// TestResetWhileRunning checks that reset detects a running daemon with different files.
func TestResetWhileRunning(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	d := h.start("--mode", "bridge")
	h.attach(api.AttachRequest{NetNS: h.container("c1").Path(), ID: "c1"})
	before := h.devices()
	reset := func(c daemon.Config) error { return h.Do(func() error { return daemon.Reset(c) }) }
	other := filepath.Join(t.TempDir(), "db-")
	require.ErrorContains(t, reset(daemon.Config{DBPrefix: other, HTTPAddr: h.socket()}), "a daemon is running")
	require.ErrorContains(t, reset(daemon.Config{DBPrefix: other}), "port is in use")
	require.ErrorContains(t, reset(daemon.Config{DBPrefix: filepath.Join(h.dir, "db-")}), "another daemon is running")
	require.Equal(t, before, h.devices())
	end(t, d, syscall.SIGTERM)
	_, stderr, code := run(t, exec.Command(weaverPath(t), "reset", "--port", "nonsense"))
	require.NotZero(t, code)
	require.Contains(t, stderr, "--port")
	require.NoError(t, reset(daemon.Config{DBPrefix: filepath.Join(h.dir, "db-"), HTTPAddr: h.socket()}))
	require.False(t, slices.Contains(h.devices(), "weave"))
}

// TestLostPassword checks that only a host with containers refuses to start without its password.
func TestLostPassword(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	encrypted := h.start("--mode", "bridge", "--password", randomPassword)
	h.attach(api.AttachRequest{NetNS: h.container("c1").Path(), ID: "c1"})
	end(t, encrypted, syscall.SIGTERM)
	h.fails("the previous run had a password", "--mode", "bridge")
	require.Regexp(t, "failed +security +the previous run had a password", h.checked())
	h.reset()
	h.start("--mode", "bridge")
	require.True(t, hasProblem(h, "protection-reduced"))
}

// TestResetWithoutFiles: an operator who starts over deletes the files first, and then resets. The container can be attached again.
func TestResetWithoutFiles(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	before, c := h.devices(), h.container("c1")
	daemon := h.start("--mode", "bridge")
	h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
	end(t, daemon, syscall.SIGTERM)
	files, err := filepath.Glob(filepath.Join(h.dir, "db-*"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, f := range files {
		require.NoError(t, os.RemoveAll(f))
	}
	h.reset()
	require.Equal(t, before, h.devices())
	h.start("--mode", "bridge")
	h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
}

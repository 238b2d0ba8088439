package hostnet_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const isolatedVariable = "HOSTNET_TEST_ISOLATED"

// TestMain runs the tests in a new network namespace, because a Host configures the namespace of
// its process. The tests share that namespace and therefore do not run in parallel. Tests in a guest
// kernel share its namespace too, so they must ask for a quiet kernel.
func TestMain(m *testing.M) {
	labtest.Enter()
	if os.Getenv(isolatedVariable) != "" || lab.InGuest() || lab.Check() != nil {
		labtest.Main(m)
		return
	}
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), isolatedVariable+"=1"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// start opens a Host and runs it. stop ends and closes the Host. At the end of the test, the
// containers are detached first, so that no device is left behind.
func start(t *testing.T, c hostnet.Config, setup ...func(*hostnet.Host)) (h *hostnet.Host, stop func()) {
	t.Helper()
	labtest.Require(t)
	c.Peer.Name = 0x020000000001
	if c.Mode == "" {
		c.Mode = hostnet.ModeBridge
	}
	h, err := hostnet.Open(c)
	require.NoError(t, err)
	for _, f := range setup {
		f(h)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx); close(done) }()
	stop = func() {
		cancel()
		require.NoError(t, errors.Join(<-done, h.Close()))
	}
	t.Cleanup(func() {
		if ports, err := h.Ports(); err == nil {
			for _, port := range ports {
				require.NoError(t, h.Detach(context.Background(), port))
			}
			require.NoError(t, h.Expose(hostnet.Exposure{}))
		}
		stop()
	})
	return h, stop
}

func newNetNS(t *testing.T) *lab.Namespace {
	t.Helper()
	h, err := labtest.New(t).Host("container")
	require.NoError(t, err)
	return h.Namespace
}

// attach creates a container with the given port and address.
func attach(t *testing.T, h *hostnet.Host, port, addr string) *lab.Namespace {
	t.Helper()
	ns := newNetNS(t)
	_, err := h.Attach(t.Context(), hostnet.Attachment{Port: port, NetNS: ns.Path(), Addresses: prefixes(addr)})
	require.NoError(t, err)
	return ns
}

func prefixes(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}

// ip runs commands of iproute2 in a namespace, or on the host if ns is nil.
func ip(t *testing.T, ns *lab.Namespace, commands ...string) string {
	t.Helper()
	cmd := exec.Command(labtest.RequireTool(t, "ip", "iproute2"), "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	var out []byte
	run := func() (err error) { out, err = cmd.CombinedOutput(); return err }
	var err error
	if ns == nil {
		err = run()
	} else {
		err = ns.Do(run)
	}
	require.NoError(t, err, "%s", out)
	return string(out)
}

// addNetwork connects a new namespace to a device of the host, outside the overlay.
func addNetwork(t *testing.T, name, hostAddr, otherAddr string) *lab.Namespace {
	t.Helper()
	ns := newNetNS(t)
	ip(t, nil, "link add "+name+" up type veth peer name eth0 netns "+ns.Path(), "addr add "+hostAddr+" dev "+name)
	t.Cleanup(func() { require.NoError(t, device.RemovePair(name)) })
	gateway, _, _ := strings.Cut(hostAddr, "/")
	ip(t, ns, "link set eth0 up", "addr add "+otherAddr+" dev eth0", "route add default via "+gateway)
	return ns
}

func listen(t *testing.T, ns *lab.Namespace, addr string) {
	t.Helper()
	open := net.Listen
	if ns != nil {
		open = ns.Listen
	}
	ln, err := open("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = ln.Close() })
}

// connects reports whether a TCP handshake from a namespace, or from the host, completes promptly.
func connects(from *lab.Namespace, to string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	dial := new(net.Dialer).DialContext
	if from != nil {
		dial = from.DialContext
	}
	conn, err := dial(ctx, "tcp", to)
	return err == nil && conn.Close() == nil
}

func eventually(t *testing.T, what string, f func() bool) {
	t.Helper()
	require.Eventually(t, f, 30*time.Second, 20*time.Millisecond, what)
}

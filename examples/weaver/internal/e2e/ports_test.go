package e2e

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab/labtest"
)

const weavePort, statusPort = "127.0.0.1:6784", "127.0.0.1:6782"

// requestAs sends a request such as "GET /status" through a socket that belongs to a user, and
// returns the status code and the body of the response.
func (h *host) requestAs(uid int, address, request string) (int, string) {
	h.t.Helper()
	var conn net.Conn
	require.NoError(h.t, h.Do(func() (err error) {
		if err := unix.Setfsuid(uid); err != nil {
			return err
		}
		defer unix.Setfsuid(0)
		conn, err = net.Dial("tcp", address)
		return err
	}))
	defer conn.Close()

	_, err := io.WriteString(conn, request+" HTTP/1.0\r\nAccept: application/json\r\n\r\n")
	require.NoError(h.t, err)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(h.t, err)
	body, err := io.ReadAll(response.Body)
	require.NoError(h.t, err)
	return response.StatusCode, string(body)
}

// TestPortsServeOnlyRoot checks who gets what on the TCP ports that "weave launch" opens.
func TestPortsServeOnlyRoot(t *testing.T) {
	t.Parallel()
	labtest.RequireUsers(t)
	h := newCLIHost(t)
	h.alone("--dns-listen-address=127.0.0.1:5353")
	h.prints("", "prime")

	const ok, refused, absent = http.StatusOK, http.StatusForbidden, http.StatusNotFound
	for _, c := range []struct {
		address, request string
		user, root       int
	}{
		{weavePort, "GET /status", ok, ok},
		{weavePort, "GET /ready", ok, ok},
		{weavePort, "GET /metrics", ok, ok},
		{weavePort, "GET /status/peers", refused, ok},
		{weavePort, "GET /status/dns", refused, ok},
		{weavePort, "GET /report", refused, ok},
		{weavePort, "GET /ring", refused, ok},
		{weavePort, "POST /ip/web", refused, ok},
		{weavePort, "POST /forget?peer=192.0.2.9", refused, ok},
		{weavePort, "GET /unknown", refused, absent},
		{weavePort, "POST /attach", refused, refused},
		{weavePort, "POST /detach", refused, refused},
		{weavePort, "GET /ui", refused, refused},
		{weavePort, "GET /events", refused, refused},

		{statusPort, "GET /status", ok, ok},
		{statusPort, "GET /metrics", ok, ok},
		{statusPort, "GET /status/peers", ok, ok},
		{statusPort, "GET /status/dns", refused, ok},
		{statusPort, "GET /report", refused, ok},
		{statusPort, "POST /ip/web", absent, absent},
	} {
		code, body := h.requestAs(nobody, c.address, c.request)
		require.Equal(t, c.user, code, "%s at %s as nobody: %s", c.request, c.address, body)
		code, body = h.requestAs(0, c.address, c.request)
		require.Equal(t, c.root, code, "%s at %s as root: %s", c.request, c.address, body)
	}

	// A user's process is refused even if it is the root of a user namespace.
	program := labtest.PublicProgram(t, weaverPath(t))
	for _, wrapper := range [][]string{nil, {"unshare", "--map-root-user"}} {
		args := append(wrapper, program, "prime", "--http-addr", weavePort)
		cmd := h.Command(t.Context(), args[0], args[1:]...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		out, err := cmd.CombinedOutput()
		require.Error(t, err)
		if !strings.HasPrefix(string(out), "unshare:") { // some distributions forbid it
			require.Contains(t, string(out), "it comes from user 65534; run the weaver or weave command as root")
		}
	}
}

// TestWeaveFollowsPortToSocket uses the weave command with a daemon whose control socket has an unusual path.
func TestWeaveFollowsPortToSocket(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.start("--mode=bridge", "--weave-addr", weavePort, "--ipalloc-init=consensus=1")

	require.Equal(t, "10.2.1.1", h.attachNew("a", "10.2.1.1/24"))

	out, err := h.Command(t.Context(), weaverPath(t), "status", "--json", "--http-addr", weavePort).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "pass --http-addr "+h.socket())
}

// TestWeavePrefersSocket lets another program listen on Weave Net's port, which the daemon has left free.
func TestWeavePrefersSocket(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone("--http-addr=127.0.0.1:9")

	l, err := h.Listen("tcp", weavePort)
	require.NoError(t, err)
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "another program") }))

	require.Contains(t, h.output("status"), "Service: router")
}

// TestControlOnTCP checks that a TCP control socket needs an option, and is then listed as a problem.
func TestControlOnTCP(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	const address = "127.0.0.1:7000"
	h.fails("--status-addr for Prometheus", "--http-addr", address)
	h.fails("--allow-tcp-control", "--http-addr", "0.0.0.0:7000")

	daemon := h.command("--mode=bridge", "--http-addr", address, "--allow-tcp-control")
	require.NoError(t, daemon.Start())
	t.Cleanup(func() {
		_ = daemon.Process.Kill()
		_ = daemon.Wait()
	})
	waitFor(t, func() bool {
		out, _ := h.Command(t.Context(), weaverPath(t), "status", "problems", "--http-addr", address).CombinedOutput()
		return strings.Contains(string(out), "anybody who reaches "+address+" controls the daemon")
	})

	// A reset opens no listener, so it needs no option.
	out, _ := h.Command(t.Context(), weaverPath(t), "reset", "--http-addr", address, "--db-prefix", h.dir+"/other-").CombinedOutput()
	require.Contains(t, string(out), "a daemon is running")
}

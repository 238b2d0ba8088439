package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// inside runs a command in the network namespace of the host, where it must succeed, and returns its output.
func (h *host) inside(args ...string) string {
	h.t.Helper()
	cmd := h.Command(context.Background(), weaverPath(h.t), append(args, "--http-addr", h.socket())...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, os.Stderr
	require.NoError(h.t, cmd.Run(), args)
	return out.String()
}

// TestHostCommands gives a host and a container addresses and names by commands, over the control socket.
func TestHostCommands(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.start("--mode", "bridge", "--ipalloc-init", "consensus=1")
	pid, _ := h.process()
	require.Equal(t, "10.32.0.1/12\n", h.inside("attach", "--id", "web", pid))
	require.Equal(t, "10.32.0.2/12\n10.2.1.1/24\n", h.inside("expose", "net:default", "10.2.1.1/24", "--name", "host.weave.local"))
	require.Equal(t, "10.32.0.2/12\n10.2.1.1/24\n", h.inside("expose", "net:default, 10.2.1.1/24"))
	require.Len(t, addresses(t, h, "weave"), 2)
	require.Regexp(t, `^weave:expose \S+ 10.32.0.2/12 10.2.1.1/24\nweb \S+ 10.32.0.1/12\n$`, h.inside("ps"))
	_, stderr, code := h.weaver("dns-add", "10.32.0.1", "--name", "api.example.com")
	require.Equal(t, 1, code)
	require.Contains(t, stderr, "api.example.com is not in the domain weave.local.")
	h.inside("dns-add", "10.32.0.1", "--name", "api")
	require.ElementsMatch(t, []string{"api.weave.local. weave:extern", "host.weave.local. weave:expose", "host.weave.local. weave:expose"}, h.names())
	h.inside("dns-remove", "10.32.0.1", "--name", "api.weave.local")
	require.Len(t, h.names(), 2)
	h.inside("prime")
	require.Equal(t, "10.32.0.0/12", h.inside("report", "-f", "{{.IPAM.Range}}"))
	require.Equal(t, "10.2.1.1/24\n", h.inside("hide", "10.2.1.1/24"))
	require.Equal(t, "10.32.0.2/12\n", h.inside("hide"))
	require.Empty(t, addresses(t, h, "weave"))
	require.Empty(t, h.names())
	require.EqualValues(t, 1, h.report().IPAM.ActiveIPs)
	_, stderr, code = h.weaver("expose", "10.2.1.1")
	require.Equal(t, 1, code)
	require.Contains(t, stderr, `"10.2.1.1": want an IPv4 address with a prefix length`)
}

// TestAttachWhileWaiting: an attachment that waits for its first address has no interface yet, and has lost none.
func TestAttachWhileWaiting(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.start("--mode", "bridge", "--ipalloc-init", "consensus=3")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = h.client().Attach(ctx, api.AttachRequest{NetNS: h.container("c1").Path(), ID: "c1"})
	}()
	waitFor(t, func() bool { return len(h.report().Attachments) == 1 })
	text := h.checked()
	cancel()
	<-done
	require.NotContains(t, text, "is missing")
}

// TestAttachStopped: the container has ended, or its name is mistyped.
func TestAttachStopped(t *testing.T) {
	h := newServer(t)
	h.start("--mode", "bridge")
	socket := filepath.Join(labtest.TempDir(t), "d.sock")
	l, err := net.Listen("unix", socket)
	require.NoError(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", "1.47")
		if !strings.HasSuffix(r.URL.Path, "/containers/web/json") {
			http.NotFound(w, r)
			return
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"Id": strings.Repeat("e", 64), "Name": "/web", "State": map[string]any{"Status": "exited"}})
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	for name, want := range map[string]string{"web": "exited", "wbe": "no such container"} {
		cmd := h.Command(t.Context(), weaverPath(t), "attach", name, "--http-addr", h.socket())
		cmd.Env = append(os.Environ(), "DOCKER_HOST=unix://"+socket)
		out, err := cmd.CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), want)
	}
}

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// cliHost is a host on which the weave command is used. Its containers are processes in network namespaces, which the command finds
// by the API of a container engine.
type cliHost struct {
	*host
	mu         sync.Mutex
	containers map[string]*engineContainer // by name
}

// engineContainer is a container as the engine describes it.
type engineContainer struct {
	ID, Name, HostsPath string
	State               struct {
		Status string
		Pid    int
	}
	Config struct{ Hostname, Domainname string }
	kill   func()
}

func newCLIHost(t *testing.T) *cliHost { return addCLIHost(t, labtest.New(t), "127.0.0.1") }

// addCLIHost adds a host. At the end of the test its daemon is stopped.
func addCLIHost(t *testing.T, l *lab.Lab, address string) *cliHost {
	h := &cliHost{host: addHost(t, l, address), containers: map[string]*engineContainer{}}
	listener, err := net.Listen("unix", filepath.Join(h.dir, "engine.sock"))
	require.NoError(t, err)
	engine := &http.Server{Handler: http.HandlerFunc(h.inspect)}
	go func() { _ = engine.Serve(listener) }()
	t.Cleanup(func() {
		_, _, _ = h.weave("stop")
		_ = engine.Close()
	})
	return h
}

// cliHosts returns hosts on one network, 10.0.0.1 and so on.
func cliHosts(t *testing.T, n int) (hosts []*cliHost) {
	l := labtest.New(t)
	underlay, err := l.Switch("underlay")
	require.NoError(t, err)
	for i := range n {
		addr := netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})
		h := addCLIHost(t, l, addr.String())
		_, err := underlay.Join(h.Host, netip.PrefixFrom(addr, 24))
		require.NoError(t, err)
		hosts = append(hosts, h)
	}
	return hosts
}

// inspect answers the request for the description of a container, such as /v1.41/containers/ID/json.
func (h *cliHost) inspect(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Api-Version", "1.41")
	if r.URL.Path == "/_ping" {
		return
	}
	ref := path.Base(path.Dir(r.URL.Path))
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, c := range h.containers {
		if name == ref || strings.HasPrefix(c.ID, ref) {
			_ = json.NewEncoder(w).Encode(c)
			return
		}
	}
	w.WriteHeader(http.StatusNotFound)
	_, _ = fmt.Fprintf(w, `{"message":"No such container: %s"}`, ref)
}

// run starts a container with a host name.
func (h *cliHost) run(name, hostname string) {
	h.t.Helper()
	pid, kill := h.process()
	h.mu.Lock()
	defer h.mu.Unlock()
	c := &engineContainer{ID: fmt.Sprintf("%x", name) + strings.Repeat("0", 64-2*len(name)), Name: "/" + name, kill: kill}
	if old := h.containers[name]; old != nil {
		c.HostsPath = old.HostsPath
	}
	c.State.Status, c.Config.Hostname = "running", hostname
	c.State.Pid, _ = strconv.Atoi(pid)
	h.containers[name] = c
}

// end ends a container, which stays known to the engine.
func (h *cliHost) end(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.containers[name]
	c.kill()
	c.State.Status, c.State.Pid = "exited", 0
}

// weave runs the weave command.
func (h *cliHost) weave(args ...string) (stdout, stderr string, code int) {
	h.t.Helper()
	cmd := h.Command(context.Background(), os.Args[0], args...)
	cmd.Args[0] = "weave"
	cmd.Env = append(os.Environ(), "WEAVE_DIR="+filepath.Join(h.dir, "weave"), "DOCKER_HOST=unix://"+filepath.Join(h.dir, "engine.sock"))
	cmd.Env = append(cmd.Env, h.env...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		require.True(h.t, errors.As(err, new(*exec.ExitError)), err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// prints runs the weave command, which must succeed with exactly this output.
func (h *cliHost) prints(want string, args ...string) {
	h.t.Helper()
	stdout, stderr, code := h.weave(args...)
	require.Zero(h.t, code, "%v: %s", args, stderr)
	require.Equal(h.t, want, stdout, args)
	require.Empty(h.t, stderr, args)
}

// refuses runs the weave command, which must fail with an exit code and a text on standard error that begins with says.
func (h *cliHost) refuses(want int, says string, args ...string) {
	h.t.Helper()
	stdout, stderr, code := h.weave(args...)
	require.Equal(h.t, want, code, "%v: %s", args, stderr)
	require.Empty(h.t, strings.Trim(stdout, "\n"), args)
	require.True(h.t, strings.HasPrefix(stderr, says), "%v: %s", args, stderr)
	if says == "" {
		require.Empty(h.t, stderr, args)
	}
}

// output returns the output of a command that must succeed.
func (h *cliHost) output(args ...string) string {
	h.t.Helper()
	stdout, stderr, code := h.weave(args...)
	require.Zero(h.t, code, "%v: %s", args, stderr)
	return stdout
}

var idForm = regexp.MustCompile(`^[0-9a-f]{64}\n$`)

// launch starts the daemon in bridge mode. It must print the ID and nothing else.
func (h *cliHost) launch(args ...string) (id string) {
	h.t.Helper()
	args = append([]string{"launch", "--mode=bridge", "--log-level=error"}, args...)
	stdout, stderr, code := h.weave(args...)
	require.Zero(h.t, code, stderr)
	require.Regexp(h.t, idForm, stdout)
	require.Empty(h.t, stderr)
	return stdout
}

// alone launches a daemon that needs no other peers.
func (h *cliHost) alone(args ...string) string {
	return h.launch(append([]string{"--ipalloc-init=consensus=1"}, args...)...)
}

// reaches reports whether a container gets an answer from an address: that no program listens at a port.
func (h *cliHost) reaches(name, address string) bool {
	h.t.Helper()
	ok := false
	require.NoError(h.t, h.inContainer(name, func() error { ok = answers(address); return nil }))
	return ok
}

// answers reports whether there is an answer from an address in the present namespace.
func answers(address string) bool {
	conn, err := net.DialTimeout("tcp4", net.JoinHostPort(address, "1"), time.Second)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil || errors.Is(err, syscall.ECONNREFUSED)
}

// forgetData deletes the files of the stopped daemon.
func (h *cliHost) forgetData() {
	h.t.Helper()
	for _, name := range []string{"weaver.db", "ipam.db"} {
		require.NoError(h.t, os.Remove(filepath.Join(h.dir, "weave", name)))
	}
}

// metrics returns the metrics at the address for status.
func (h *cliHost) metrics() string {
	h.t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: h.DialContext}}
	resp, err := client.Get("http://127.0.0.1:6782/metrics")
	require.NoError(h.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(h.t, err)
	return string(text)
}

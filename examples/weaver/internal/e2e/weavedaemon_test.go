package e2e

import (
	"bytes"
	"context"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// kill kills the daemon, not its supervisor.
func (h *cliHost) kill() (pid string) {
	h.t.Helper()
	pid = strings.TrimSpace(h.output("daemon", "pid"))
	n, err := strconv.Atoi(pid)
	require.NoError(h.t, err)
	require.NoError(h.t, syscall.Kill(n, syscall.SIGKILL))
	return pid
}

// killed kills the daemon, and waits until another one answers.
func (h *cliHost) killed() {
	h.t.Helper()
	old := h.kill()
	waitFor(h.t, func() bool {
		now, _, _ := h.weave("daemon", "pid")
		_, _, code := h.weave("status")
		return strings.TrimSpace(now) != old && code == 0
	})
	require.NoDirExists(h.t, "/proc/"+old, "no zombie is left")
}

// TestWeaveLaunch starts, kills and stops the daemon.
func TestWeaveLaunch(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newCLIHost(t)
	h.refuses(1, "weave container is not present. Have you launched it?\n", "status")
	h.refuses(7, "weave container is not present. Have you launched it?\n", "expose")
	id := h.alone()
	h.refuses(3, "weave is already running; you can stop it with 'weave stop'.\n", "launch")
	h.killed()
	h.prints("", "stop")
	h.refuses(0, "Weave is not running (ignore on Kubernetes).\n", "stop")
	require.Equal(t, id, h.alone("--no-restart"))
	h.kill()
	waitFor(t, func() bool { _, _, code := h.weave("daemon", "pid"); return code == 2 })
	h.refuses(7, "weave container is not running.\n", "expose")
	h.refuses(1, "ERROR: weave is not running; unable to remove from cluster.\n", "reset")
	require.Equal(t, id, h.alone())
	require.Equal(t, id, h.output("daemon", "restart"))
	h.refuses(1, "Usage:\n", "daemon")
	h.prints("", "reset")
	h.prints("", "reset")
	require.Equal(t, []string{"lo"}, h.devices())
	stdout, stderr, code := h.weave("launch", "--ipalloc-init", "nonsense")
	require.Equal(t, 1, code)
	require.Empty(t, stdout)
	require.Contains(t, stderr, `unknown value "nonsense"`)

	_, stderr, code = h.weave("launch", "--mode=bridge", "--host=192.0.2.99")
	require.Equal(t, 1, code)
	require.Contains(t, stderr, "192.0.2.99")
	require.Contains(t, stderr, "The weave container has died. Consult the container logs for further details.\n")
	h.refuses(7, "weave container is not running.\n", "expose")
}

// TestWeaveLaunchIsClosedByDefault checks the refusals of launch, of a restart, and of the supervisor.
func TestWeaveLaunchIsClosedByDefault(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newCLIHost(t)
	h.env = []string{labVariable + "="}

	const refused = "ERROR: the daemon was not started: "
	h.refuses(1, refused+"no password is set", "launch")
	h.refuses(1, refused+"the password is guessable", "launch", "--password", "secret")
	h.alone("--password", "secret", "--allow-weak-password")
	h.prints("", "reset")

	// An earlier release has left such a job.
	h.alone("--min-security", "none")
	pid := h.output("daemon", "pid")
	job := filepath.Join(h.dir, "weave", "background.json")
	text, err := os.ReadFile(job)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(job, bytes.Replace(text, []byte("--min-security=none"), []byte("--nickname=old"), 1), 0o600))

	h.refuses(1, "ERROR: the daemon was not restarted: no password is set", "daemon", "restart")
	require.Equal(t, pid, h.output("daemon", "pid"))
	h.prints("", "stop")

	// The supervisor exits instead of repeating the refused start.
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	defer cancel()
	supervisor := h.Command(ctx, weaverPath(t), "supervise", filepath.Dir(job))
	supervisor.Env = append(supervisor.Environ(), h.env...)
	require.NoError(t, supervisor.Run())
	require.Regexp(t, "weaver: no password is set.*\n$", h.output("daemon", "log"))
}

// TestWeaveResetForgetsLevel checks that a new cluster does not inherit the level of Weave Net's cluster.
func TestWeaveResetForgetsLevel(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newCLIHost(t)
	h.env = []string{labVariable + "="}
	require.NoError(t, os.Mkdir(filepath.Join(h.dir, "weave"), 0o700))
	h.writeFile("weave/min-security", "none\n")

	h.alone()
	h.prints("", "reset")
	h.refuses(1, "ERROR: the daemon was not started: no password is set", "launch")
}

// TestWeaveWords checks usage, removed and unknown commands, and their exit codes.
func TestWeaveWords(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.refuses(1, "Usage:\n")
	h.refuses(0, "Usage:\n", "help")
	h.refuses(0, "Usage:\n", "attach", "--help")
	h.refuses(1, "Unknown weave command 'foo'\nUsage:\n", "foo")
	h.refuses(1, "The 'weave run' command has been removed as of Weave Net version 2.0\n", "run", "busybox")
	h.refuses(1, "Invalid 'weave status' sub-command: foo\nUsage:\n", "status", "foo")
	h.prints("weave "+version+"\n", "--local", "version")
	h.prints("weave script "+version+"\nweave "+version+"\n", "version")
	h.refuses(7, "", "dns-args")
	h.refuses(1, "Nothing to restore.", "env", "--restore")
}

// TestWeaveContainersWithoutDaemon checks what works while the daemon is stopped, and that containers stay attached.
func TestWeaveContainersWithoutDaemon(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone()
	for _, name := range []string{"c1", "c2", "c3"} {
		h.run(name, name+".weave.local")
	}
	h.prints("10.32.0.1\n", "attach", "c1")
	h.prints("", "stop")
	h.prints("10.2.1.1\n", "attach", "10.2.1.1/24", "c2")
	h.refuses(7, "weave container is not running.\n", "attach", "c3")
	h.requireAddresses("c1", "10.32.0.1/12")
	h.requireAddresses("c2", "10.2.1.1/24")
	h.alone()
	waitFor(t, func() bool { return h.output("dns-lookup", "c1") == "10.32.0.1\n" })
	h.prints("10.32.0.2\n", "attach", "c3")
	require.True(t, h.reaches("c1", "10.32.0.2"))
	h.prints("10.32.0.1\n", "attach", "c1")
}

// TestWeaveStatus compares the texts of status with templates on the report.
func TestWeaveStatus(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newCLIHost(t)
	h.alone("--name", "8a:3e:3e:3e:3e:3e", "--nickname", "nicknamington", "--ipalloc-range", "10.2.0.0/16")
	status := h.output("status")
	require.True(t, strings.HasPrefix(status, "\n        Version: "+version+" (version check update disabled)\n\n        Service: router\n       Protocol: weave 1..2\n"))
	require.True(t, strings.HasSuffix(status, "\n\n"))
	for label, template := range map[string]string{
		"Name":          "{{.Router.Name}}({{.Router.NickName}})",
		"Peers":         "{{len .Router.Peers}}",
		"DefaultSubnet": "{{.IPAM.DefaultSubnet}}",
		"Domain":        "{{.DNS.Domain}}",
	} {
		line := regexp.MustCompile(`(?m)^ *` + label + `: (.*)$`).FindStringSubmatch(status)
		require.Len(t, line, 2, label)
		require.Equal(t, line[1], h.output("report", "-f", template))
	}
	h.prints("false", "report", "-f", "{{.VersionCheck.Enabled}}")
	h.refuses(1, "error during template execution\n", "report", "-f", "{{.Foo}}")
	h.prints("8a:3e:3e:3e:3e:3e(nicknamington)\n", "status", "peers")
	require.Contains(t, h.output("report"), `"NickName": "nicknamington"`)

	h.prints("", "connect", "10.0.0.9")
	h.prints("10.0.0.9\n", "status", "targets")
	waitFor(t, func() bool { return strings.HasPrefix(h.output("status", "connections"), "-> 10.0.0.9:6783         ") })
	h.prints("", "connect", "--replace")
	h.prints("", "status", "targets")
	h.prints("0 IPs taken over from nobody\n", "rmpeer", "nobody")
	h.prints("", "prime")
	h.prints("bridge\n", "bridge-type")
	h.prints("", "env")
	h.refuses(1, "", "config")
	h.prints("", "stop")

	h.launch("--ipalloc-range=", "--no-dns")
	h.refuses(1, "error during template execution\n", "status", "ipam")
	h.refuses(1, "error during template execution\n", "status", "dns")
	h.refuses(4, "", "prime")
	h.refuses(4, "", "dns-lookup", "a")
	h.prints("", "dns-args")
	h.run("c1", "")
	h.refuses(1, "IP address allocation must be enabled to use 'net:'\n", "attach", "c1")
	h.refuses(4, "", "detach", "c1")
	h.prints("10.2.1.1\n", "attach", "10.2.1.1/24", "c1")
}

// TestWeaveNetAPI checks that Weave Net's API is served to this host only, and not to web pages.
func TestWeaveNetAPI(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone()
	ask := func(change func(*http.Request)) int {
		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: h.DialContext}}
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://127.0.0.1:6784/connect?peer=10.0.0.9", nil)
		require.NoError(t, err)
		change(r)
		resp, err := client.Do(r)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		return resp.StatusCode
	}
	require.Equal(t, http.StatusForbidden, ask(func(r *http.Request) { r.Host = "example.com" }))
	require.Equal(t, http.StatusForbidden, ask(func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") }))
	h.prints("", "status", "targets")
	require.Equal(t, http.StatusOK, ask(func(*http.Request) {}))
	h.prints("10.0.0.9\n", "status", "targets")

	other := newHost(t)
	other.fails("--weave-addr: 0.0.0.0:6784 is not a loopback address", "--weave-addr", "0.0.0.0:6784")
}

// TestWeaveOverlap launches a host with a route into the address range. Only the default range is refused.
func TestWeaveOverlap(t *testing.T) {
	t.Parallel()
	h := cliHosts(t, 1)[0]
	require.NoError(t, h.Do(func() error {
		_, err := device.AddAddress("eth0", netip.MustParsePrefix("10.33.0.1/16"))
		return err
	}))
	h.refuses(1, `Network 10.32.0.0/12 overlaps with existing route 10.33.0.0/16 on host
ERROR: Default --ipalloc-range 10.32.0.0/12 overlaps with existing route on host.
You must pick another range and set it on all hosts.
`, "launch")
	stdout, stderr, code := h.weave("launch", "--mode=bridge", "--ipalloc-init=consensus=1", "--ipalloc-range=10.33.1.0/24")
	require.Zero(t, code, stderr)
	require.Regexp(t, idForm, stdout)
	require.True(t, strings.HasPrefix(stderr, "Network 10.33.1.0/24 overlaps with existing route 10.33.0.0/16 on host\nWARNING: Specified "), stderr)
	h.run("c1", "")
	h.prints("10.33.1.1\n", "attach", "c1")
	stdout, stderr, code = h.weave("attach", "10.33.2.1/24", "c1")
	require.Zero(t, code)
	require.Equal(t, "10.33.2.1\n", stdout)
	require.Equal(t, "Address 10.33.2.1 overlaps with existing route 10.33.0.0/16 on host\n", stderr)
}

// TestWeaveAttachRefused checks that a refused command frees its own addresses, and no others.
func TestWeaveAttachRefused(t *testing.T) {
	t.Parallel()
	h := newCLIHost(t)
	h.alone()
	h.run("c1", "")
	h.run("c2", "")
	h.prints("10.32.6.1\n", "attach", "10.32.6.1/12", "c1")
	daemon := api.NewClient(filepath.Join(h.dir, "weave", "weaver.sock"))
	require.NoError(t, daemon.Detach(t.Context(), api.DetachRequest{ID: h.containers["c1"].ID, Keep: true}))

	for _, args := range [][]string{{"10.32.6.2/12"}, {"net:10.32.0.0/12", "10.32.6.2/12", "10.32.6.999/12"}} {
		_, _, code := h.weave(append(append([]string{"attach"}, args...), "c1")...)
		require.NotZero(t, code)
	}

	_, stderr, _ := h.weave("attach", "10.32.6.1/12", "c2")
	require.Contains(t, stderr, "Unable to claim")
	h.prints("10.32.6.2\n", "attach", "10.32.6.2/12", "c2")
	h.prints("10.32.6.1\n", "attach", "c1")
}

package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// startLogged starts a daemon, and returns a function that reads its log.
func (h *host) startLogged(cmd *lab.Cmd) (log func() string) {
	h.t.Helper()
	file, err := os.Create(filepath.Join(h.t.TempDir(), "log"))
	require.NoError(h.t, err)
	defer file.Close()
	cmd.Stderr = file
	require.NoError(h.t, cmd.Start())
	log = func() string {
		text, _ := os.ReadFile(file.Name())
		return string(text)
	}
	h.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGKILL)
		_ = cmd.Wait()
		if h.t.Failed() {
			h.t.Logf("%.4000s", log())
		}
	})
	waitFor(h.t, func() bool {
		require.NotContains(h.t, "\n"+log(), "\nweaver: ", "the daemon exited")
		_, err := h.client().Report(h.t.Context())
		return err == nil
	})
	return log
}

// checkOutput runs weaver check on the host.
func (h *host) checkOutput(flags ...string) (out string, passed bool) {
	text, err := h.Command(h.t.Context(), weaverPath(h.t), append([]string{"check", "--http-addr", h.socket()}, flags...)...).Output()
	return string(text), err == nil
}

func TestMissingEncryptionIsReported(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		variable, flags, says string
		inStatus, fails       bool
	}{
		"deliberate":     {says: "no password is set"},
		"mistyped":       {variable: "WEAVER_PASSWORD=x", says: "WEAVER_PASSWORD", inStatus: true, fails: true},
		"empty":          {flags: "--password=", says: "--password is empty", inStatus: true},
		"all is trusted": {variable: "WEAVE_PASSWORD=x", flags: "--trusted-subnets=0.0.0.0/0", says: "0.0.0.0/0", inStatus: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			cmd := h.command(append(strings.Fields(tt.flags), "--log-level=warning")...)
			cmd.Env = append(os.Environ(), strings.Fields(tt.variable)...)
			log := h.startLogged(cmd)
			require.Contains(t, log(), tt.says)
			require.Equal(t, tt.inStatus, strings.Contains(get(t, h.socket(), "/status"), tt.says))
			out, passed := h.checkOutput()
			require.Regexp(t, "(warning|failed) +security .*"+tt.says, out)
			require.Equal(t, tt.fails, !passed, out)
		})
	}
}

func TestDamagedPolicyFileIsReported(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	state := filepath.Join(t.TempDir(), "state.yaml")
	h := newHost(t)
	out, passed := h.checkOutput("--network-policies", state)
	require.Contains(t, out, "policies would not be loaded")
	require.False(t, passed)

	log := h.startLogged(h.command("--mode=bridge", "--network-policies", state, "--log-level=warning"))
	shows := func(text string) string {
		var status string
		waitFor(t, func() bool { status = get(t, h.socket(), "/status"); return strings.Contains(status, text) })
		return status
	}
	shows("no such file")
	for cause, text := range map[string]string{
		"no namespaces, pods or network policies": "",
		"neither JSON nor YAML":                   policyState[:100],
		"is not a CIDR":                           strings.Replace(policyState, "{podSelector: {matchLabels: {app: web}}}", "{ipBlock: {cidr: lan}}", 1),
	} {
		require.NoError(t, os.WriteFile(state, []byte(policyState), 0o600))
		shows("Status: enforced")
		require.NoError(t, os.WriteFile(state, []byte(text), 0o600))
		require.NotContains(t, shows(cause), "Status: enforced")
		require.Contains(t, log(), cause)
		out, passed := h.checkOutput()
		require.Contains(t, out, cause)
		require.False(t, passed)
	}
}

func TestManualNames(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	log := h.startLogged(h.command("--log-level=warning"))
	c := h.container("c")
	addr := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c"}).Addresses[0].Addr().String()
	_, err := h.client().WeaveNet(t.Context(), http.MethodPut, "/name/c/"+addr+"?fqdn=Manual.weave.local")
	require.NoError(t, err)

	_, err = h.client().Attach(t.Context(), api.AttachRequest{NetNS: c.Path(), ID: "c", Names: []string{"manual", "new", "a..weave.local"}})
	require.Error(t, err)
	require.Equal(t, []string{"Manual.weave.local. c"}, h.names(), "a failed request withdraws only the names that it added")

	_, err = h.client().WeaveNet(t.Context(), http.MethodPut, "/name/c/"+addr+"?name=other.weave.local")
	require.NoError(t, err, "as in Weave Net")
	require.Contains(t, log(), "parameter fqdn is missing")
	_, stderr, code := h.weaver("dns-add", "fd00::1", "--name", "other")
	require.Equal(t, 1, code)
	require.Contains(t, stderr, "IPv4")
}

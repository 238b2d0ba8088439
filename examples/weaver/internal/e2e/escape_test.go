package e2e

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
)

// TestOutputIsEscaped runs the commands against a stand-in for a daemon, which passes on
// whatever other hosts call themselves.
func TestOutputIsEscaped(t *testing.T) {
	t.Parallel()
	const hostile = "evil\x1b[2J\u009b\u202e\nFORGED"
	quoted, err := json.Marshal(hostile)
	require.NoError(t, err)
	report, err := json.Marshal(api.Report{Router: mesh.Status{Nickname: hostile}, Problems: []problem.Problem{{Text: hostile}}})
	require.NoError(t, err)
	responses := map[string]string{
		"/status/peers": strings.ReplaceAll(hostile, "\n", ""),
		"/report":       string(report),
		"/neighbours":   `[{"host":@,"silent":@}]`,
		"/host":         `{"links":[{"nickname":@}],"containers":[{"id":@}]}`,
		"/events":       `{"kind":"host","text":@}` + "\n",
		"/trace":        `{"summary":@,"hops":[{"host":@,"points":[{"text":@}]}]}`,
	}
	daemon := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response, known := responses[r.URL.Path]
		if !known {
			http.Error(w, hostile, http.StatusBadRequest)
			return
		}
		_, _ = w.Write([]byte(strings.ReplaceAll(response, "@", string(quoted))))
	}))
	defer daemon.Close()
	address := daemon.Listener.Addr().String()

	commands := []string{
		"weaver status peers", "weaver status --json", "weaver check", "weaver top --interval 1s", "weaver watch --json",
		"weaver watch --json=false", "weaver trace a b", "weaver trace --json a b", "weaver rmpeer a",
	}
	if os.Geteuid() == 0 {
		commands = append(commands, "weave status peers", "weave rmpeer a")
	}
	for _, line := range commands {
		cmd := exec.Command(weaverPath(t))
		cmd.Args, cmd.Env = strings.Fields(line), append(os.Environ(), "WEAVE_HTTP_ADDR="+address)
		if cmd.Args[0] == "weaver" {
			cmd.Args = append(cmd.Args, "--http-addr", address)
		}
		stdout, stderr, _ := run(t, cmd)
		require.Contains(t, stdout+stderr, "evil", line)
		for _, raw := range []string{"\x1b", "\u009b", "\u202e", "\nFORGED"} {
			require.NotContains(t, stdout+stderr, raw, line)
		}
		if line == "weaver status --json" {
			var r api.Report
			require.NoError(t, json.Unmarshal([]byte(stdout), &r))
			require.Equal(t, hostile, r.Router.Nickname, "JSON keeps the exact text")
		}
	}
}

package main

import (
	"bufio"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// actVariable makes the test binary act as the command.
const actVariable = "SANDBOX_TEST_ACT"

func TestMain(m *testing.M) {
	if os.Getenv(actVariable) != "" {
		main()
		return
	}
	labtest.Main(m)
}

// Nothing listens in db, so a connection that the rules allow is refused.
const jobs = `[
	{"name": "db", "tenant": "shop", "allowFrom": "web:5432", "command": ["sleep", "600"]},
	{"name": "web", "tenant": "shop", "allowTo": "db", "command": ["bash", "-c",
		"id -u; until (: </dev/tcp/db/5432) 2>&1 | grep refused; do sleep 0.1; done; : </dev/tcp/db/22"]},
	{"name": "bad", "tenant": "shop", "allowFrom": "example.com", "command": ["echo", "must not run"]},
	{"name": "open", "tenant": "shop", "allowTo": "any", "command": ["sh", "-c", "echo pid $$ sees ${PASSWORD:-no password}"]}
]`

func TestUnknownKey(t *testing.T) {
	file := filepath.Join(t.TempDir(), "jobs.json")
	require.NoError(t, os.WriteFile(file, []byte(`[{"name": "web", "allow-to": "db"}]`), 0o600))
	_, err := readJobs(file)
	require.ErrorContains(t, err, `unknown field "allow-to"`)
}

func TestNeedsPassword(t *testing.T) {
	t.Setenv("WEAVER_INSECURE", "")
	require.ErrorContains(t, run(t.Context(), nil, nil, ""), "PASSWORD is not set")
}

func TestSandbox(t *testing.T) {
	labtest.RequireUsers(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF, lab.NFLog) {
		return
	}
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	cmd := host.Command(t.Context(), "/proc/self/exe", "jobs.json")
	cmd.Dir, cmd.Env = labtest.TempDir(t), append(os.Environ(), actVariable+"=1", "PASSWORD=a password that the jobs must not see")
	require.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, "jobs.json"), []byte(jobs), 0o600))
	out, in, err := os.Pipe()
	require.NoError(t, err)
	defer out.Close()
	cmd.Stdout, cmd.Stderr = in, in
	require.NoError(t, cmd.Start())
	require.NoError(t, in.Close())
	defer func() {
		require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
		require.EqualError(t, cmd.Wait(), "exit status 1", "a job has failed")
	}()

	require.NoError(t, out.SetReadDeadline(time.Now().Add(time.Minute)))
	missing := []string{
		"65534", "Connection refused", "TCP port 22: the allow-from list of shop/db (web:5432)", `bad: invalid rule "example.com"`,
		"pid 1 sees no password",
	}
	for lines := bufio.NewScanner(out); len(missing) > 0 && lines.Scan(); {
		t.Log(lines.Text())
		require.NotContains(t, lines.Text(), "must not run")
		missing = slices.DeleteFunc(missing, func(want string) bool { return strings.Contains(lines.Text(), want) })
	}
	require.Empty(t, missing)
}

package background

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestMain makes the test binary act as the program: as the supervisor, or as a job that logs its arguments and a variable.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == Command {
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan os.Signal, 1)
		signal.Notify(ended, syscall.SIGTERM)
		go func() { <-ended; cancel() }()
		if err := Supervise(ctx, os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) > 1 && os.Args[1] == "job" {
		ended := make(chan os.Signal, 1)
		signal.Notify(ended, syscall.SIGTERM)
		fmt.Println("job", os.Args[2:], os.Getenv("WEAVE_SECRET"))
		<-ended
		fmt.Println("ended")
		return
	}
	os.Exit(m.Run())
}

func waitFor(t *testing.T, what func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !what(); time.Sleep(10 * time.Millisecond) {
		require.True(t, time.Now().Before(end), "not within a minute")
	}
}

// TestSupervised runs, kills and stops a job under the supervisor.
func TestSupervised(t *testing.T) {
	ctx := t.Context()
	s := supervised{Service{Name: "test", Dir: filepath.Join(t.TempDir(), "with space")}}
	t.Cleanup(func() { _ = s.stop(context.Background()) })
	start := func(restart bool) int {
		t.Helper()
		require.NoError(t, writeJob(s.Service, Job{Args: []string{"job", "a b"}, Env: []string{"WEAVE_SECRET=hidden"}, Restart: restart}))
		require.NoError(t, s.start(ctx))
		st := s.state(ctx)
		require.True(t, st.Running)
		require.NotZero(t, st.PID)
		return st.PID
	}
	log := func() string {
		var b bytes.Buffer
		require.NoError(t, s.log(ctx, &b, false))
		return b.String()
	}
	pid := start(true)
	waitFor(t, func() bool { return log() == "job [a b] hidden\n" })
	require.Error(t, s.start(ctx), "it runs already")
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	waitFor(t, func() bool { st := s.state(ctx); return st.PID != 0 && st.PID != pid && st.Restarts == 1 })
	waitFor(t, func() bool { return strings.Count(log(), "hidden") == 2 })
	require.NoError(t, s.stop(ctx))
	require.True(t, strings.HasSuffix(log(), "ended\n"), "it ended in order")
	require.False(t, s.state(ctx).Running)
	require.NoError(t, s.stop(ctx))

	require.NoError(t, syscall.Kill(start(false), syscall.SIGKILL))
	waitFor(t, func() bool { return !s.state(ctx).Running })

	pid = start(true)
	require.NoError(t, syscall.Kill(s.supervisor(), syscall.SIGKILL))
	waitFor(t, func() bool { return syscall.Kill(pid, 0) != nil || zombie(pid) })
	waitFor(t, func() bool { return !s.state(ctx).Running }) // another thread of the supervisor may still hold the lock
	require.NoError(t, s.remove(ctx))
}

// zombie reports whether a process has ended, and its new parent has not noticed yet.
func zombie(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err != nil || strings.Contains(string(text), ") Z ")
}

// TestLongLog: the daemon keeps its file, and what that contained is in another one.
func TestLongLog(t *testing.T) {
	s := supervised{Service{Dir: t.TempDir()}}
	f, err := s.openLog()
	require.NoError(t, err)
	defer f.Close()
	for _, long := range []bool{false, true} {
		require.NoError(t, f.Truncate(maxLog))
		if long {
			_, err = f.WriteString("last\n")
			require.NoError(t, err)
		}
		require.NoError(t, s.limitLog())
	}
	_, err = f.WriteString("next\n")
	require.NoError(t, err)
	text, err := os.ReadFile(s.path(logFile))
	require.NoError(t, err)
	require.Equal(t, "next\n", string(text))
	old, err := os.ReadFile(s.path(logFile + ".1"))
	require.NoError(t, err)
	require.True(t, bytes.HasSuffix(old, []byte("last\n")))
}

// TestUnit checks the unit of systemd with its own tool, and that the unit does not contain the job.
func TestUnit(t *testing.T) {
	u := unit{Service{Name: "weave", Dir: `/var/lib/50% "off"\`}}
	text := u.text("/bin/true", true)
	require.False(t, u.isForeign())
	require.Contains(t, text, `ExecStart="/bin/true" supervise --once "/var/lib/50%% \"off\"\\"`)
	require.Contains(t, text, "\nRestart=always\n")
	require.Contains(t, u.text("/bin/true", false), "\nRestart=no\n")
	require.Equal(t, strings.Count(text, "\nExecStartPre="), strings.Count(text, "\nExecStartPre=-/"))

	verify := labtest.RequireTool(t, "systemd-analyze", "systemd")
	file := filepath.Join(t.TempDir(), "weave.service")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
	cmd := exec.Command(verify, "verify", "--user", "--man=no", file) // without --user it writes to /run/systemd
	cmd.Env = append(os.Environ(), "XDG_RUNTIME_DIR="+t.TempDir())
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	require.NotContains(t, string(out), "weave.service")
}

// TestJobIsReplaced checks that the file of a job is replaced in one step: after a power failure, it contains a job.
func TestJobIsReplaced(t *testing.T) {
	s := Service{Dir: t.TempDir()}
	require.NoError(t, writeJob(s, Job{Args: []string{"old"}}))
	old, err := os.Open(s.path(jobFile))
	require.NoError(t, err)
	defer old.Close()
	require.NoError(t, writeJob(s, Job{Args: []string{"new"}}))
	text, err := io.ReadAll(old)
	require.NoError(t, err)
	require.Contains(t, string(text), "old")
}

package e2e

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/cli"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// actVariable is the environment variable that makes the test binary act as weaver, so that tests need no other binary.
const actVariable = "WEAVER_TEST_ACT"

// labVariable permits a missing or guessable password.
const labVariable = "WEAVER_INSECURE"

// version is the version that the test binary reports when it acts as weaver.
const version = "devel"

// closeEngines ends the Docker engines of tests, if there are any.
var closeEngines = func() {}

func TestMain(m *testing.M) {
	if os.Getenv(actVariable) == actStation {
		os.Exit(runStation(os.Args[1]))
	}
	if os.Getenv(actVariable) == actConfined {
		panic(execConfined())
	}
	if wait.Called() || os.Getenv(actVariable) != "" && !runsTests() {
		daemontest.ResolveListenPID()
		os.Exit(cli.Main(version))
	}
	labtest.Enter()
	for variable, value := range map[string]string{
		actVariable:   "1",
		"DOCKER_HOST": "unix:///no/docker.sock", // commands leave the engine of this machine alone

		// Most tests need no good password. The tests of the defaults remove this variable again.
		labVariable: "1",
	} {
		if err := os.Setenv(variable, value); err != nil {
			panic(err)
		}
	}
	code := m.Run()
	closeEngines()
	os.Exit(code)
}

// runsTests reports whether this process was started by go test, or in order to run a test in a guest.
func runsTests() bool { return len(os.Args) > 1 && strings.HasPrefix(os.Args[1], "-test.") }

// weaverPath returns the path of a program that acts as weaver when a test runs it.
func weaverPath(t *testing.T) string {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	return self
}

// run runs a command and returns its output and exit code.
func run(t *testing.T, cmd *exec.Cmd) (stdout, stderr string, code int) {
	t.Helper()
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		require.True(t, errors.As(err, new(*exec.ExitError)), err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

const (
	waitAtMost = 2 * time.Minute
	lookEvery  = 25 * time.Millisecond
)

// waitFor polls a condition that depends on another process. The interval grows with the duration of a check, so that polling
// does not delay the condition.
func waitFor(t *testing.T, what func() bool) {
	t.Helper()
	end := time.Now().Add(waitAtMost)
	for {
		began := time.Now()
		if what() {
			return
		}
		require.True(t, began.Before(end), "not within %v", waitAtMost)
		time.Sleep(max(lookEvery, 3*time.Since(began)))
	}
}

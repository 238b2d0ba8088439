package main

import (
	"bufio"
	"bytes"
	"context"
	"net"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/internal/member/membertest"
)

// TestMain runs the program instead of the tests in the processes that start creates.
func TestMain(m *testing.M) {
	if os.Getenv("HELLO_TEST_REPLICA") != "" {
		main()
		return
	}
	m.Run()
}

func TestReplicasGreetEachOther(t *testing.T) {
	addr := membertest.FreeAddr(t)
	_, port, err := net.SplitHostPort(addr)
	require.NoError(t, err)
	target := net.JoinHostPort("localhost", port)

	first := start(t, "-name", "web-0", "-listen", addr, target)
	await(t, first, "join web-0")
	second := start(t, "-name", "web-1", "-listen", "127.0.0.1:0", target)
	await(t, second, "join web-0", "join web-1")
	await(t, first, "join web-1", "hello from web-1")
}

func TestNeedsPassword(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-listen", "127.0.0.1:0")
	cmd.Env = append(os.Environ(), "HELLO_TEST_REPLICA=1", "PASSWORD=")
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "PASSWORD is not set")
}

// The guide shows the whole program, which should fit on one screen.
func TestLength(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	require.Less(t, bytes.Count(source, []byte("\n")), 45)
}

// start runs a replica until the test ends, and returns its output.
func start(t *testing.T, args ...string) *bufio.Scanner {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = append(os.Environ(), "HELLO_TEST_REPLICA=1", "PASSWORD=secret")
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait() // the process was killed
	})
	return bufio.NewScanner(out)
}

// await reads until all of the lines have appeared, in any order.
func await(t *testing.T, out *bufio.Scanner, lines ...string) {
	t.Helper()
	for len(lines) > 0 && out.Scan() {
		lines = slices.DeleteFunc(lines, func(line string) bool { return line == out.Text() })
	}
	require.Empty(t, lines, "the replica exited without printing these lines")
}

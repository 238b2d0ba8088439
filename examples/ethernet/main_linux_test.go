package main

import (
	"bufio"
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// asProgram has the test binary run the program.
const asProgram = "ETHERNET_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	labtest.Main(m)
}

// TestTwoHosts connects two hosts, resolves the name of one on the other, and restarts one.
func TestTwoHosts(t *testing.T) {
	labtest.Require(t)
	labtest.RequireTAP(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	l := labtest.New(t)
	a, err := l.Host("a")
	require.NoError(t, err)
	b, err := l.Host("b")
	require.NoError(t, err)
	_, err = l.Link(a, b, lab.LinkConfig{A: netip.MustParsePrefix("192.0.2.1/24"), B: netip.MustParsePrefix("192.0.2.2/24")})
	require.NoError(t, err)

	dir := t.TempDir()
	addrA, _ := start(t, ctx, a, t.TempDir(), "anna")
	addrB, stop := start(t, ctx, b, dir, "ben", "192.0.2.1")
	require.NotEqual(t, addrA, addrB)

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return a.DialContext(ctx, network, addrA+":53")
	}}
	var found []string
	for len(found) == 0 && ctx.Err() == nil { // until the name has arrived
		found, err = resolver.LookupHost(ctx, "ben.weave.local.")
	}
	require.NoError(t, err)
	require.Equal(t, []string{addrB}, found)
	conn, err := a.DialContext(ctx, "tcp", addrB+":53")
	require.NoError(t, err, "the hosts reach each other")
	require.NoError(t, conn.Close())

	stop()
	again, _ := start(t, ctx, b, dir, "ben", "192.0.2.1")
	require.Equal(t, addrB, again)
}

// start runs the program on a host, and returns the address that it prints. stop interrupts it, and waits for its end.
func start(t *testing.T, ctx context.Context, h *lab.Host, dir string, args ...string) (addr string, stop func()) {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := h.Command(ctx, self, args...)
	var errs strings.Builder
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(os.Environ(), asProgram+"=1", "PASSWORD=secret"), &errs
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		_ = cmd.Wait()
		t.Fatalf("%v: %s", err, &errs)
	}
	return strings.TrimSpace(line), func() {
		require.NoError(t, cmd.Process.Signal(os.Interrupt))
		require.NoError(t, cmd.Wait(), "%s", &errs)
	}
}

func TestNeedsPassword(t *testing.T) {
	t.Setenv("PASSWORD", "")
	require.ErrorContains(t, run(t.Context(), "anna", nil), "PASSWORD is not set")
}

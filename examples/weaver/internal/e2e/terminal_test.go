package e2e

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// onTerminal runs a command with a pseudo-terminal as its standard output, and returns what it shows.
func (h *host) onTerminal(env string, args ...string) string {
	h.t.Helper()
	cmd := exec.Command(weaverPath(h.t), append(args, "--http-addr", h.socket())...)
	return h.showOnTerminal(cmd, cmd.Start, env)
}

// showOnTerminal is like onTerminal for any command, which start starts.
func (h *host) showOnTerminal(cmd *exec.Cmd, start func() error, env ...string) string {
	h.t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(h.t, err)
	defer master.Close()
	require.NoError(h.t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(master.Fd()), unix.TIOCGPTN)
	require.NoError(h.t, err)
	terminal, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(h.t, err)

	cmd.Stdout = terminal
	cmd.Stderr = os.Stderr
	cmd.Env = append(append(cmd.Environ(), "TERM=xterm"), env...)
	require.NoError(h.t, start())
	require.NoError(h.t, terminal.Close())
	out, _ := io.ReadAll(master) // ends with EIO when the command exits
	require.NoError(h.t, cmd.Wait())
	return strings.ReplaceAll(string(out), "\r\n", "\n")
}

// TestStatusOnTerminal joins one host that is configured by flags with one that is configured by
// files, and checks both layouts of the status.
func TestStatusOnTerminal(t *testing.T) {
	t.Parallel()
	a, b := connected(t)
	password, config := filepath.Join(b.dir, "password"), filepath.Join(b.dir, "config.yaml")
	require.NoError(t, os.WriteFile(password, []byte(randomPassword+"\r\n"), 0o600))
	require.NoError(t, os.WriteFile(config, []byte("name: 0a::2\nnickname: host2\npeers: [10.0.0.1]\npassword-file: "+password+"\n"), 0o600))
	a.start("--name", "0a::1", "--nickname", "host1", "--password", randomPassword, "--mode", "bridge")
	b.start("--config", config)
	waitFor(t, func() bool {
		return strings.HasPrefix(a.onTerminal("NO_COLOR=1", "status"), "Healthy: host1, 1 of 1 peer reachable, 0 containers, encrypted\n")
	})
	row := regexp.MustCompile(`\nhost2 +10\.0\.0\.2 +direct +sleeve2 `)
	waitFor(t, func() bool { return row.MatchString(a.onTerminal("NO_COLOR=1", "status")) })
	waitFor(t, func() bool { return strings.Contains(a.onTerminal("NO_COLOR=", "status"), "\x1b[32mHealthy\x1b[0m") })

	piped, _, _ := a.weaver("status")
	require.Contains(t, piped, "        Service: router\n")
	require.NotContains(t, piped, "\x1b")
	require.Contains(t, a.onTerminal("NO_COLOR=", "status", "--details"), "        Service: router\n")
}

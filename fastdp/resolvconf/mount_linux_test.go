package resolvconf

import (
	"bufio"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// host sets up a host with systemd-resolved and nscd, whose mounts are shared as they are under systemd. It
// then starts a workload, which prints its process ID and waits. Both report what they see.
const host = `set -e
mount -t tmpfs none /run
mkdir -p /run/systemd/resolve /run/nscd
touch /run/nscd/socket /run/systemd/resolve/io.systemd.Resolve
echo nameserver 127.0.0.53 >/run/systemd/resolve/stub-resolv.conf
mount -t tmpfs none /etc
echo 'hosts: resolve' >/etc/nsswitch.conf
$1 /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
mount --make-rshared /
look='cat /etc/resolv.conf /etc/nsswitch.conf; find /run -name socket -o -name "io.*" | wc -l'
unshare --mount --propagation unchanged sh -c 'echo $$; read go; '"$look"
sh -c "$look"`

func TestMount(t *testing.T) {
	labtest.RequireUsers(t)
	for _, install := range []string{"cp", "ln -s", "ln -sr"} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", host, "host", install)
		cmd.SysProcAttr, cmd.Stderr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}, os.Stderr
		stdin, err := cmd.StdinPipe()
		require.NoError(t, err)
		stdout, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		output := bufio.NewReader(stdout)
		line, err := output.ReadString('\n')
		require.NoError(t, err)
		pid, err := strconv.Atoi(strings.TrimSpace(line))
		require.NoError(t, err)

		require.NoError(t, Mount(pid, server, "weave.local"))
		require.NoError(t, stdin.Close())
		seen, err := io.ReadAll(output)
		require.NoError(t, err)
		require.NoError(t, cmd.Wait())
		const inWorkload, onHost = "nameserver 10.32.0.1\nsearch weave.local\nhosts: files dns\n0\n", "nameserver 127.0.0.53\nhosts: resolve\n2\n"
		require.Equal(t, inWorkload+onHost, string(seen), install)
	}
}

// TestMountRefusesOwnNamespace passes no server, so that Mount changes nothing even if the check is broken.
func TestMountRefusesOwnNamespace(t *testing.T) {
	require.ErrorContains(t, Mount(os.Getpid(), netip.Addr{}, ""), "shares this program's mount namespace")
}

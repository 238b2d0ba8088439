package docker

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
)

func TestHostsFile(t *testing.T) {
	n, root := newNetwork(newServices(t, daemontest.NewHost(t), core.Config{})), t.TempDir()
	require.NoError(t, n.SetDataRoot(root))
	write := func(id, text string, age time.Duration) string {
		path := filepath.Join(root, "containers", id, "hosts")
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
		require.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(-age)))
		return path
	}
	requireText := func(path, want string) {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want, string(text))
	}
	const head, tail, other = "127.0.0.1\tlocalhost\n10.32.0.1\tadded\n", "fd00::1\tweb\n", "::ffff:10.32.0.10\tdb\n"
	starting := write("a", head+"::ffff:10.32.0.1\tweb\n"+tail, time.Second)
	write("b", "::ffff:10.32.0.1\tstopped\n", 10*time.Second)
	neighbour := write("c", other, 0)

	addr := netip.MustParseAddr("10.32.0.1")
	path, err := n.hostsFiles.unmap(addr)
	require.NoError(t, err)
	require.Equal(t, starting, path)
	requireText(starting, head+"10.32.0.1\tweb\n"+tail)
	requireText(neighbour, other)
	require.NoError(t, removeHostsEntry(path, addr))
	requireText(starting, head+tail)
}

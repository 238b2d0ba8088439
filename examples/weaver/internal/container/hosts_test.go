package container

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRewriteHosts: Docker's own file is replaced, and one that the user has mounted stays, which may be that of the host.
func TestRewriteHosts(t *testing.T) {
	dir := t.TempDir()
	addrs := []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}
	require.NoError(t, os.Mkdir(filepath.Join(dir, "0123"), 0o755))
	for path, replaced := range map[string]bool{"hosts": false, "0123/hosts": true} {
		path = filepath.Join(dir, path)
		require.NoError(t, os.WriteFile(path, []byte("old"), 0o644))
		require.NoError(t, RewriteHosts(Container{ID: "0123", Hostname: "web", HostsPath: path}, addrs, nil))
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, replaced, string(text) != "old", path)
	}
}

package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLinkSocket checks that commands in the add-on's container find its daemon, also after a restart, but not instead of another one.
func TestLinkSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "weaver.sock")
	for _, control := range []string{"/weavedb/weaver.sock", "/weavedb/weaver.sock", "/other"} {
		require.NoError(t, linkSocket(path, control))
		target, err := os.Readlink(path)
		require.NoError(t, err)
		require.Equal(t, "/weavedb/weaver.sock", target)
	}
	require.Error(t, linkSocket("/none/weaver.sock", "/weavedb/weaver.sock"))
}

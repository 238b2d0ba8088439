package core

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// TestChooseName checks that the configured name takes precedence over that of the previous run.
func TestChooseName(t *testing.T) {
	told, last := peer.MustParse("0a:00:00:00:00:01"), peer.MustParse("0a:00:00:00:00:02")
	require.Equal(t, told, chooseName(Config{Name: told, Bridge: "none"}, last))
	require.Equal(t, last, chooseName(Config{Bridge: "none"}, last))
	require.NotZero(t, chooseName(Config{Bridge: "none"}, 0))
}

// TestStoredNames checks that a stored name is ignored if it is not a valid address of the bridge.
func TestStoredNames(t *testing.T) {
	require.NotEqual(t, peer.MustParse("01::1"), chooseName(Config{Bridge: "none"}, peer.MustParse("01::1")))
}

// TestNamesOfTwoDaemons: two daemons of one host, each with a bridge of its own, are two peers.
func TestNamesOfTwoDaemons(t *testing.T) {
	file, before := filepath.Join(t.TempDir(), "machine-id"), machineIDFiles
	t.Cleanup(func() { machineIDFiles = before })
	require.NoError(t, os.WriteFile(file, []byte("3d1219c7c4c5404aaa1f6d2a48adfda4\n"), 0o600))
	machineIDFiles = []string{file}
	require.NotEqual(t, chooseName(Config{Bridge: "weave"}, 0), chooseName(Config{Bridge: "weave2"}, 0))
}

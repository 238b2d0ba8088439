package cni

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemoveMarkersSparesOtherFiles(t *testing.T) {
	n := network{Name: "pods", dataDir: t.TempDir()}
	valid, stale := n.marker("valid", "eth0"), n.marker("stale", "eth0")
	require.NoError(t, valid.create())
	require.NoError(t, stale.create())

	lease := filepath.Join(n.markerDir(), "10.88.0.2") // as host-local writes it
	require.NoError(t, os.WriteFile(lease, []byte("valid"), 0o600))

	require.NoError(t, n.removeMarkers(map[marker]bool{valid: true}))
	require.True(t, valid.exists())
	require.False(t, stale.exists())
	require.FileExists(t, lease)
}

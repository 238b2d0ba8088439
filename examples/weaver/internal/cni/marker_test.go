package cni

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOtherFilesAreNoMarkers(t *testing.T) {
	n := network{Name: "pods", dataDir: t.TempDir()}
	require.NoError(t, n.marker("web", "eth0").create())

	lease := filepath.Join(n.markerDir(), "10.88.0.2") // as host-local writes it
	require.NoError(t, os.WriteFile(lease, []byte("web"), 0o600))

	names, err := n.marked()
	require.NoError(t, err)
	require.Equal(t, []string{"web/eth0"}, names)
}

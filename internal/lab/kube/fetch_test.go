package kube

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFetchSaysWhatToInstall(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("PATH", t.TempDir())
	err := Fetch(t.Context())
	require.ErrorContains(t, err, "not found in PATH: etcd, kube-apiserver")
	require.ErrorContains(t, err, "install micromamba")
}

func TestPathIsUsedOnlyIfComplete(t *testing.T) {
	c, path := &Cluster{cache: t.TempDir()}, t.TempDir()
	t.Setenv("PATH", path)
	cached := filepath.Join(c.cache, condaDir, "bin", "kubectl")
	require.NoError(t, os.MkdirAll(filepath.Dir(cached), 0o755))
	require.NoError(t, os.WriteFile(cached, nil, 0o755))
	for _, name := range programs {
		require.Equal(t, cached, c.program("kubectl"))
		require.NoError(t, os.WriteFile(filepath.Join(path, name), nil, 0o755))
	}
	require.Equal(t, "kubectl", c.program("kubectl"))
}

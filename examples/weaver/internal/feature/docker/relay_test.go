package docker

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestDowngradeStopsRelay(t *testing.T) {
	dir := labtest.TempDir(t)
	c, daemon := Config{PluginSocket: filepath.Join(dir, "p.sock")}, core.Config{HTTPAddr: filepath.Join(dir, "control")}
	r, ended := relayOf(c, daemon), make(chan error, 1)
	require.NoError(t, r.Start(t.Context(), func() error { go func() { ended <- r.Run(t.Context()) }(); return nil }))
	require.NoError(t, Downgrade(c, daemon))
	require.NoFileExists(t, r.Socket)
	require.NoError(t, <-ended)
}

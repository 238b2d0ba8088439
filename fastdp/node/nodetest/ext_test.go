package nodetest_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// TestExtFiles checks where a node with options keeps its state. Only NoFiles may make it keep none.
func TestExtFiles(t *testing.T) {
	for name, c := range map[string]struct {
		prefix  string
		noFiles bool
		want    string
	}{
		"Dir":     {want: nodeext.StateFile},
		"Prefix":  {prefix: "x-", want: "x-" + nodeext.StateFile},
		"NoFiles": {prefix: "x-", noFiles: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var ext nodeext.Node
				config := node.Config{Dir: t.TempDir(), Password: "secret"}
				config.Ext.Built = func(n nodeext.Node) { ext = n }
				config.Ext.NoFiles = c.noFiles
				if c.prefix != "" {
					config.Ext.Prefix = nodeext.Prefix(filepath.Join(config.Dir, c.prefix))
				}

				n, err := nodetest.NewNetwork(t, 0).Host("a").Join(t.Context(), config)
				require.NoError(t, err)
				require.Empty(t, ext.Endpoints.InNamespace(nodeext.NamespaceID{}))
				require.NoError(t, n.Close())

				if c.want != "" {
					require.FileExists(t, filepath.Join(config.Dir, c.want))
					return
				}
				files, err := os.ReadDir(config.Dir)
				require.NoError(t, err)
				require.Empty(t, files)
			})
		})
	}
}

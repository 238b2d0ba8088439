package node

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh/record"
)

// Release 0.9 reads and writes the same wrapper.
func TestRestartRecord(t *testing.T) {
	root := t.TempDir()
	s, err := store.Open(nodeext.Prefix(root + "/"))
	require.NoError(t, err)
	defer s.Close()
	records := routerRecords{&Node{store: s, machine: &machine.Machine{Root: root}}}

	boot := func(id string) {
		dir := filepath.Join(root, "proc/sys/kernel/random")
		require.NoError(t, os.MkdirAll(dir, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "boot_id"), []byte(id), 0o600))
	}
	expect := func(stored, loaded string) {
		t.Helper()
		require.NoError(t, s.Flush())
		var raw json.RawMessage
		require.True(t, s.Get("node.restart", &raw))
		require.Equal(t, stored, string(raw))

		data, err := records.Load(record.Restart)
		require.NoError(t, err)
		require.Equal(t, loaded, string(data))
	}

	boot("first")
	require.NoError(t, records.Save(record.Restart, []byte(`{"version":7}`)))
	expect(`{"boot":"first","mesh":{"version":7}}`, `{"version":7}`)

	boot("second")
	expect(`{"boot":"first","mesh":{"version":7}}`, "")

	boot("") // a sandbox hides the ID
	require.NoError(t, records.Save(record.Restart, nil))
	expect(`{"boot":"","mesh":null}`, "")
}

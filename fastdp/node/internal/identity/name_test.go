package identity

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh/peer"
)

// TestChooseName checks that the configured name takes precedence over that of the previous run.
func TestChooseName(t *testing.T) {
	told, last := peer.MustParse("0a:00:00:00:00:01"), peer.MustParse("0a:00:00:00:00:02")
	require.Equal(t, told, (&Identity{Configured: told, Bridge: "none", Machine: machine.Real()}).chooseName(last))
	require.Equal(t, last, (&Identity{Bridge: "none", Machine: machine.Real()}).chooseName(last))
	require.NotZero(t, (&Identity{Bridge: "none", Machine: machine.Real()}).chooseName(0))
}

// TestStoredNames checks that a stored name is ignored if it is not a valid address of the bridge.
func TestStoredNames(t *testing.T) {
	require.NotEqual(t, peer.MustParse("01::1"), (&Identity{Bridge: "none", Machine: machine.Real()}).chooseName(peer.MustParse("01::1")))
}

// TestNamesOfTwoDaemons: two daemons of one host, each with a bridge of its own, are two peers.
func TestNamesOfTwoDaemons(t *testing.T) {
	file, before := filepath.Join(t.TempDir(), "machine-id"), machineIDFiles
	t.Cleanup(func() { machineIDFiles = before })
	require.NoError(t, os.WriteFile(file, []byte("3d1219c7c4c5404aaa1f6d2a48adfda4\n"), 0o600))
	machineIDFiles = []string{file}
	require.NotEqual(t, (&Identity{Bridge: "weave", Machine: machine.Real()}).chooseName(0), (&Identity{Bridge: "weave2", Machine: machine.Real()}).chooseName(0))
}

// TestMachineChanged checks which changes of a machine make its files count as a copy.
func TestMachineChanged(t *testing.T) {
	const (
		id, hostID, uuid = "etc/machine-id", "host/etc/machine-id", "sys/class/dmi/id/product_uuid"
		mounts, mounted  = "proc/self/mountinfo", "36 35 8:1 /etc/machine-id /etc/machine-id ro - ext4 /dev/sda1 rw\n"
	)
	type files map[string]string
	idsOf := func(t *testing.T, contents files) hardwareIDs {
		root := t.TempDir()
		for name, text := range contents {
			require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
		}
		if _, transient := contents["run/transient"]; transient {
			require.NoError(t, os.Link(filepath.Join(root, id), filepath.Join(root, "run/machine-id")))
		}
		return readIDs(root)
	}
	for name, tt := range map[string]struct {
		before, after files
		want          string
	}{
		"reboot":                   {files{id: "a\n", uuid: "U"}, files{id: "a", uuid: "u\n"}, ""},
		"prepared clone":           {files{id: "a", uuid: "u"}, files{id: "b", uuid: "u"}, "machine ID"},
		"unprepared clone":         {files{id: "a", uuid: "u"}, files{id: "a", uuid: "v"}, "system UUID"},
		"files of an old version":  {files{}, files{id: "b", uuid: "v"}, ""},
		"IDs no longer readable":   {files{id: "a", uuid: "u"}, files{id: "uninitialized\n"}, ""},
		"new ID at every boot":     {files{id: "a", "run/transient": ""}, files{id: "b", "run/transient": ""}, ""},
		"new container image":      {files{id: "a", ".dockerenv": ""}, files{id: "b", ".dockerenv": ""}, ""},
		"moved into a container":   {files{id: "a"}, files{id: "b", "run/.containerenv": ""}, ""},
		"moved into a pod":         {files{id: "a"}, files{id: "b", hostID: "a"}, ""},
		"pod on a clone":           {files{id: "x", hostID: "a"}, files{id: "x", hostID: "b"}, "machine ID"},
		"container with host's ID": {files{id: "a"}, files{id: "b", ".dockerenv": "", mounts: mounted}, "machine ID"},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := store.Open(nodeext.Prefix(t.TempDir()))
			require.NoError(t, err)
			defer s.Close()
			require.NoError(t, idsOf(t, tt.before).save(s))
			require.Equal(t, tt.want, idsOf(t, tt.after).changed(s))
		})
	}
}

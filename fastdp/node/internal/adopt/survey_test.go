package adopt

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// surveyedKernel records the ports whose namespaces a survey searches for.
type surveyedKernel struct {
	machine.Kernel
	inodes   map[string]uint64
	searched []string
}

func (k *surveyedKernel) Inode(path string) uint64 { return k.inodes[path] }

func (*surveyedKernel) ReadLinks() (wiring.Links, error) { return wiring.Links{}, nil }

func (k *surveyedKernel) Containers(_ string, skip func(string) bool) ([]device.Container, error) {
	for _, port := range []string{"intact", "moved", "replaced", "unidentified", "unrecorded"} {
		if !skip(port) {
			k.searched = append(k.searched, port)
		}
	}
	return nil, nil
}

func TestSurveySearchesOnlyForDoubtfulPorts(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(filepath.Join(t.TempDir(), "db-")))
	require.NoError(t, err)
	defer s.Close()
	for name, inode := range map[string]uint64{"intact": 1, "moved": 2, "replaced": 3, "unidentified": 0} {
		require.NoError(t, s.PutAttachments(workload.Record{
			ID:     name,
			Device: workload.Device{Port: name, NetNS: "/" + name, Namespace: namespace.Identity{Inode: inode}},
		}))
	}
	searched := func(imported bool) []string {
		k := &surveyedKernel{inodes: map[string]uint64{"/intact": 1, "/replaced": 4}}
		_, err := Survey(SurveyConfig{Machine: &machine.Machine{Kernel: k}, Store: s, Imported: imported, Log: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		return k.searched
	}
	require.Equal(t, []string{"moved", "replaced", "unidentified", "unrecorded"}, searched(false))
	require.Contains(t, searched(true), "intact", "Weave Net may have changed its addresses")
}

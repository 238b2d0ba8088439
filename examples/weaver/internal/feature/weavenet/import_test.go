package weavenet

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/rig/weavetest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestFindWeaveNet checks that the most recently written data file is found, in any of the places.
func TestFindWeaveNet(t *testing.T) {
	dir := t.TempDir()
	patterns := []string{"", filepath.Join(dir, "weave-netdata.db"), filepath.Join(dir, "volumes/*/_data/weavedata.db")}
	require.Empty(t, findWeaveNet(patterns))
	for i, file := range []string{"weave-netdata.db", "volumes/b/_data/weavedata.db", "volumes/a/_data/weavedata.db"} {
		path := filepath.Join(dir, file)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, nil, 0o600))
		require.NoError(t, os.Chtimes(path, time.Time{}, time.Unix(int64(1000+i), 0)))
		require.Equal(t, path, findWeaveNet(patterns))
	}
	require.NoError(t, os.Mkdir(filepath.Join(dir, "folder"), 0o700))
	require.Empty(t, findWeaveNet([]string{filepath.Join(dir, "folder")}))
}

// TestImportAuto checks that a new peer imports the data file, also after a failed start, and again after Weave Net has changed
// the data.
func TestImportAuto(t *testing.T) {
	const self = peer.Name(0x020000000100)
	dir, places := t.TempDir(), weaveNetFiles
	weaveNetFiles = []string{filepath.Join(dir, "weavedata.db")}
	t.Cleanup(func() { weaveNetFiles = places })
	writeDataFile(t, weaveNetFiles[0], self)
	c := core.Config{Bridge: hostnet.DefaultBridge, DBPrefix: filepath.Join(dir, "db-"), Log: slog.New(slog.DiscardHandler)}
	s := new(state)
	from := ImportAuto
	imports := func(c core.Config) peer.Name {
		w, err := importWeaveNet(c, from, s, readWeaveNet)
		require.NoError(t, err)
		return w.Peer
	}
	require.Equal(t, self, imports(c))
	s.name = self + 1
	require.Equal(t, self, imports(c), "it had a name, and did not run")

	second, other := c, c
	second.Bridge, other.Range = "weave2", netip.MustParsePrefix("10.0.0.0/12")
	require.Zero(t, imports(second), "the file is of the daemon for the default bridge")
	require.Zero(t, imports(other), "another range")
	from = ""
	require.Zero(t, imports(c))
	from = ImportAuto
	s.shortID = 7
	require.Zero(t, imports(c), "it has run")
	require.NoError(t, s.Set(keyWeaveNet, fileRecord{File: weaveNetFiles[0], Current: true}))
	require.Equal(t, self, imports(c))
	require.NoError(t, RemoveFiles())
	require.Zero(t, imports(c), "it was removed")
}

// writeDataFile writes a data file of Weave Net with the range 10.32.0.0/12.
func writeDataFile(t *testing.T, path string, self peer.Name) {
	start := weavetest.Number(netip.MustParseAddr("10.32.0.0"))
	require.NoError(t, weavetest.WriteDataFile(path, weavetest.DataFile{Peer: uint64(self), Ring: weavetest.Ring{
		Start: start, End: start + 1<<20, Peer: uint64(self), Seeds: []uint64{uint64(self)},
		Entries: []weavetest.Token{{Token: start, Peer: uint64(self), Free: 1 << 20}},
	}}))
}

// TestImportAfterFailedStart checks that a start that fails leaves the data of Weave Net to the next one: whether or not it has imported
// the data, and on a new host as well as after a downgrade.
func TestImportAfterFailedStart(t *testing.T) {
	const self = peer.Name(0x020000000100)
	for name, tt := range map[string]struct {
		prefix     string
		downgraded bool
	}{
		"new": {prefix: "db-"}, "after a downgrade": {prefix: "db-", downgraded: true}, "folder without a slash": {},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "weavedata.db")
			c, err := core.Config{DBPrefix: filepath.Join(dir, tt.prefix), Range: netip.MustParsePrefix("10.32.0.0/12")}.WithDefaults()
			require.NoError(t, err)
			host, from := daemontest.NewHost(t), ""
			// start returns the imported peer name, and the record that the previous start has left.
			start := func(succeeds bool) (imported peer.Name, found fileRecord) {
				first := stub{prepare: func(s *core.Startup) error {
					if tt.downgraded && lastFile(s.State) == (fileRecord{}) {
						require.NoError(t, s.State.Set(keyWeaveNet, fileRecord{File: file, Current: true}))
					}
					found = lastFile(s.State)
					return nil
				}}
				last := stub{fails: !succeeds, prepare: func(s *core.Startup) error {
					if s.Import != nil {
						imported = s.Import.Peer
					}
					return nil
				}}
				f := New(Config{Import: from}, nil, false)
				importer := core.Bind(f, func(d core.Daemon) error { return f.Init(d) })
				s, err := core.Open(t.Context(), c, host.Join, core.Bind(first, first.Init), importer, core.Bind(last, last.Init))
				require.Equal(t, succeeds, err == nil, err)
				if succeeds {
					require.NoError(t, s.Close())
				}
				return imported, found
			}
			imported, before := start(false)
			require.Zero(t, imported, "there is nothing to import")
			writeDataFile(t, file, self)
			from = file
			for _, succeeds := range []bool{false, false, true} {
				imported, found := start(succeeds)
				require.Equal(t, self, imported)
				require.Equal(t, before, found)
			}
			imported, _ = start(true)
			require.Zero(t, imported, "it has its own data")
		})
	}
}

// stub is a feature that looks at the start of a daemon, and may make it fail.
type stub struct {
	core.Feature
	prepare func(*core.Startup) error
	fails   bool
}

func (f stub) Prepare(s *core.Startup) error { return f.prepare(s) }

func (f stub) Init(core.Daemon) error {
	if f.fails {
		return errors.New("failed start")
	}
	return nil
}

// state is a [nodeext.State] in memory, which has only this feature's record.
type state struct {
	nodeext.State
	name      peer.Name
	shortID   peer.ShortID
	record    fileRecord
	addresses map[string][]netip.Prefix
}

func (s *state) Name() peer.Name                               { return s.name }
func (s *state) ShortID() peer.ShortID                         { return s.shortID }
func (s *state) Kept() ([]string, error)                       { return nil, nil }
func (s *state) Addresses() (map[string][]netip.Prefix, error) { return s.addresses, nil }

func (s *state) Get(_ string, v any) bool {
	*v.(*fileRecord) = s.record
	return true
}

func (s *state) Set(_ string, v any) error {
	s.record = v.(fileRecord)
	return nil
}

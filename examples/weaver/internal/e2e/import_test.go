package e2e

import (
	"net/netip"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/weavetest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestImport checks that after a reboot, when only the data file of Weave Net is left, a daemon gets the name and addresses from
// it. It must refuse a data file that does not match the configuration, and leave nothing behind.
func TestImport(t *testing.T) {
	t.Parallel()
	const name = peer.Name(0x020000000200)
	h := newServer(t)
	file := h.writeWeaveData(name)
	for flags, want := range map[[2]string]string{
		{"--ipalloc-range", "10.40.0.0/16"}: "start with --ipalloc-range 10.32.0.0/12",
		{"--name", "02:00:00:00:09:09"}:     "belongs to peer 02:00:00:00:02:00",
		{"--status-addr", "192.0.2.1:6782"}: "192.0.2.1",
	} {
		h.fails(want, "--import", file, "--mode", "bridge", flags[0], flags[1])
		require.NoFileExists(t, filepath.Join(h.dir, "db-ipam.db"))
	}
	for range 2 { // the second time it has its own data
		daemon := h.start("--mode", "bridge", "--import", file)
		r := h.report()
		require.Equal(t, name, r.Router.Name)
		require.Equal(t, 1, r.IPAM.ActiveIPs)
		require.EqualValues(t, 1<<20-1, r.IPAM.FreeIPs)
		end(t, daemon, syscall.SIGTERM)
	}
}

// writeWeaveData writes the data file of a Weave Net peer that owns the whole range, and has one container.
func (h *host) writeWeaveData(name peer.Name) string {
	file := filepath.Join(h.dir, "weavedata.db")
	start := weavetest.Number(netip.MustParseAddr("10.32.0.0"))
	require.NoError(h.t, weavetest.WriteDataFile(file, weavetest.DataFile{
		Peer: uint64(name),
		Ring: weavetest.Ring{
			Start: start, End: start + 1<<20, Peer: uint64(name), Seeds: []uint64{uint64(name)},
			Entries: []weavetest.Token{{Token: start, Peer: uint64(name), Free: 1<<20 - 1}},
		},
		Owned: map[string]weavetest.Owned{"0123456789ab": {Cidrs: []weavetest.CIDR{{Addr: start + 1, PrefixLen: 12}}}},
	}))
	return file
}

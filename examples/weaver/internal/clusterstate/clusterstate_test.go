package clusterstate

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func TestIsForeign(t *testing.T) {
	ring := map[peer.Name]string{1: "self", 2: "neighbour"}
	tied := State{Record: Record{Cluster: "old"}, Peer: 1, Owners: ring}
	untied := State{Peer: 1, Owners: ring}
	alone := State{Peer: 1, Owners: map[peer.Name]string{1: "self"}}
	bridge := State{Peer: 1}

	registered := func(peers ...peer.Name) addon.Membership { return addon.Membership{Cluster: "new", Peers: peers} }
	empty := func(nodes ...string) addon.Membership { return addon.Membership{Cluster: "new", Nodes: nodes} }

	for name, tt := range map[string]struct {
		state      State
		membership addon.Membership
		want       bool
	}{
		"new node":                          {State{}, registered(7), false},
		"same cluster":                      {tied, addon.Membership{Cluster: "old", Peers: []peer.Name{7}}, false},
		"moved":                             {tied, registered(7), true},
		"first in a new cluster":            {tied, empty("self", "neighbour"), true},
		"restored cluster":                  {tied, registered(1, 2), false},
		"role cannot read the ID":           {tied, addon.Membership{Peers: []peer.Name{7}}, false},
		"upgraded":                          {untied, registered(1), false},
		"first after reinstallation":        {untied, empty("self", "neighbour"), false},
		"later after reinstallation":        {untied, registered(2), false},
		"only node after reinstallation":    {alone, empty("self"), false},
		"moved without a record":            {untied, registered(7), true},
		"only node, moved without a record": {alone, registered(7), true},
		"no record, first in new cluster":   {untied, empty("self", "stranger"), true},
	} {
		require.Equal(t, tt.want, tt.state.IsForeign(tt.membership, false), name)
		require.Equal(t, tt.want, tt.state.IsForeign(tt.membership, true), name)
	}

	require.True(t, bridge.IsForeign(registered(7), false))
	require.False(t, bridge.IsForeign(registered(7), true))
}

func newConfig(t *testing.T) (c launch.Config) {
	c.DBPrefix = filepath.Join(t.TempDir(), "weaver-")
	c.Bridge = "no-such-bridge"
	c.Log = slog.New(slog.DiscardHandler)
	return c
}

// storeRing writes the allocator's file of a peer, with a ring that the seeds share.
func storeRing(t *testing.T, c launch.Config, self peer.Name, seeds ...peer.Name) {
	store, err := ipam.OpenStore(c.Files().Path(nodeext.AllocationsFile))
	require.NoError(t, err)
	defer store.Close()

	a, err := ipam.New(ipam.Config{Bus: gossip.SoloBus(self), Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: ipam.Seed(seeds...), Store: store})
	require.NoError(t, err)
	go func() { _ = a.Run(t.Context()) }()
	defer a.Close()

	_, err = a.Allocate(t.Context(), "pod", netip.Prefix{})
	require.NoError(t, err)
}

func TestLoad(t *testing.T) {
	c := newConfig(t)
	weaveNet := filepath.Join(t.TempDir(), "weave-netdata.db")
	require.Zero(t, Load(c, weaveNet))

	storeRing(t, c, 1, 1, 2)
	record := Record{Cluster: "id", Authority: "hash", Leaf: true, Former: []peer.Name{7}}
	require.NoError(t, record.Save(c))
	want := State{Record: record, Peer: 1, Owners: map[peer.Name]string{1: "", 2: ""}, Range: netip.MustParsePrefix("10.32.0.0/12")}
	require.Equal(t, want, Load(c, weaveNet))

	// The same ring in the file of Weave Net, and a damaged record.
	stored, err := c.Files().LoadAllocations()
	require.NoError(t, err)
	require.NoError(t, ipam.WriteWeaveNet(weaveNet, stored.Saved))
	require.NoError(t, c.Files().RemoveAllocations())
	require.NoError(t, os.WriteFile(c.Files().Path(launch.ClusterFile), []byte(`{"cluster": "i`), 0o600))

	want.Record = Record{}
	require.Equal(t, want, Load(c, weaveNet))
}

// Release 0.9 has written the file in testdata. Never change it.
func TestRecordOfRelease09(t *testing.T) {
	c := newConfig(t)
	c.DBPrefix = "testdata/0.9/weaver-"

	record, err := loadRecord(c)
	require.NoError(t, err)
	require.Equal(t, Record{
		Cluster:   "5f0c1a52-8d3e-4b7a-9c41-2e6f7d8a90b3",
		Authority: "9b74c9897bac770ffc029102a200c5de",
		Leaf:      true,
		Former:    []peer.Name{0x020000000007, 0x020000000008},
	}, record)
}

// TestMoveFilesOverwritesNothing moves a node twice.
func TestMoveFilesOverwritesNothing(t *testing.T) {
	root := t.TempDir()
	path := filepath.Join(root, "state")

	moved := map[string]string{}
	for _, content := range []string{"first", "second"} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		dir, err := moveFiles([]string{filepath.Join(root, "missing"), path}, filepath.Join(root, "other-"))
		require.NoError(t, err)
		require.NoFileExists(t, path)
		moved[content] = filepath.Join(dir, "state")
	}

	for content, path := range moved {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, content, string(text))
	}
}

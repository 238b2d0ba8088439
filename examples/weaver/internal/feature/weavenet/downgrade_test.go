package weavenet

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestExportWithoutRing checks that a peer without an address ring gets its name and range for Weave Net, and no data file: it never
// needed an address, or it ran without an allocator. When it returns, it imports what Weave Net has by then.
func TestExportWithoutRing(t *testing.T) {
	const self = peer.Name(0x020000000100)
	places := weaveNetFiles
	t.Cleanup(func() { weaveNetFiles = places })
	for name, universe := range map[string]netip.Prefix{"no address": netip.MustParsePrefix("10.32.0.0/12"), "no allocator": {}} {
		t.Run(name, func(t *testing.T) {
			c := core.Config{DBPrefix: t.TempDir(), Bridge: hostnet.DefaultBridge, Log: slog.New(slog.DiscardHandler)}
			s := &state{name: self, shortID: 7}
			if universe.IsValid() {
				runAllocator(t, c, self, universe)
			}
			file := filepath.Join(t.TempDir(), "weavedata.db")
			for range 2 {
				w, err := exportWeaveNet(c, s, file)
				require.NoError(t, err)
				require.Equal(t, dataFile{Allocations: nodeext.Allocations{Peer: self, Range: universe}}, w)
				require.NoFileExists(t, file)
			}
			weaveNetFiles = []string{file}
			writeDataFile(t, file, self)
			w, err := importWeaveNet(c, ImportAuto, s, readWeaveNet)
			require.NoError(t, err)
			require.NotNil(t, w.Saved.State)
		})
	}
}

// runAllocator runs an allocator until it has stored its state.
func runAllocator(t *testing.T, c core.Config, self peer.Name, universe netip.Prefix) {
	f, err := ipam.OpenStore(c.Files().Path(nodeext.AllocationsFile))
	require.NoError(t, err)
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self, UID: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: universe, Store: f})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, allocator.Run(ctx))
	require.NoError(t, f.Close())
}

// TestExportPod checks that Weave Net, whose plugin frees the addresses of a container, gets those of a pod for its container. When the peer
// returns, they are the attachment's again.
func TestExportPod(t *testing.T) {
	const self = peer.Name(0x020000000100)
	c := core.Config{DBPrefix: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	pod := api.Attachment{ID: "cni:weave/0123/eth0", Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.7/12")}}
	s := &state{addresses: map[string][]netip.Prefix{pod.ID: pod.Addresses}}
	f, err := ipam.OpenStore(c.Files().Path(nodeext.AllocationsFile))
	require.NoError(t, err)
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self, UID: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: pod.Addresses[0].Masked(), Store: f, Bootstrap: ipam.Seed(self)})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- allocator.Run(ctx) }()
	require.NoError(t, allocator.Claim(ctx, pod.ID, pod.Addresses[0]))
	cancel()
	require.NoError(t, errors.Join(<-ended, f.Close()))

	from := filepath.Join(t.TempDir(), "weavedata.db")
	_, err = exportWeaveNet(c, s, from)
	require.NoError(t, err)
	w, err := importWeaveNet(c, from, s, readWeaveNet)
	require.NoError(t, err)
	require.Equal(t, []ipam.Holding{{Owner: "0123", Addr: pod.Addresses[0]}}, w.Saved.Holdings)
	require.NoError(t, w.importInto(new(ipam.MemStore), s, c.Log))
	require.Equal(t, pod.ID, w.Saved.Holdings[0].Owner)
}

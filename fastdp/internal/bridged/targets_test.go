package bridged

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
)

// A frozen daemon keeps its connection open, and answers no probes.
func TestKernelResolvesForFrozenPeer(t *testing.T) {
	b := newBench(t)
	b.fastFailover = true
	b.connect(testbed.AddrB, "fastdp2")
	b.translator.Tunnels.Connection(1).Established.Store(true)
	b.f.LearnRemote(b.now, testbed.AtB, testbed.NameB)
	addr := netip.MustParseAddr("10.32.0.2")
	b.planner.claims[addr] = testbed.AtB

	for _, event := range []overlay.EventKind{overlay.Established, overlay.OnHold, overlay.Healthy} {
		b.tunnel.report(event)
		require.True(t, b.offloaded())
		require.Equal(t, target{mac: testbed.AtB, held: event == overlay.OnHold}, b.planner.last.targets[addr], "after %v", event)
	}
}

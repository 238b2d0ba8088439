package driver

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// TestUpcallSockets checks that ports of this host and tunnels have different upcall sockets.
func TestUpcallSockets(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		pids := r.UpcallPIDs("a")
		require.Len(t, pids, min(2, possibleCPUs()))
		r.Mesh()
		require.NoError(t, r.AddPort(t.Context(), "c"))
		for _, device := range []string{"b", "c"} {
			require.Equal(t, pids, r.UpcallPIDs(device), device)
		}
		ofTunnels := r.UpcallPIDs("vxlan-6784")
		require.Len(t, ofTunnels, 1)
		require.NotContains(t, pids, ofTunnels[0])
		require.True(t, r.Miss("a", testbed.All, testbed.Here1))
		require.True(t, r.Miss("c", testbed.All, testbed.Here2))
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		r.Settle()
		flows := r.consistent()
		require.Contains(t, flows, translate.FlowKey{Kind: translate.KindSource, Port: r.Number("a"), MAC: testbed.Here1})
		require.Contains(t, flows, translate.FlowKey{Kind: translate.KindSource, Port: r.Number("c"), MAC: testbed.Here2})
		require.Contains(t, flows, translate.FlowKey{Kind: translate.KindDeliver, MAC: testbed.Here1})
		for _, steps := range flows {
			for _, s := range steps {
				require.True(t, s.Kind != translate.Userspace || slices.Contains(pids, s.Port))
			}
		}
		read := map[bool]uint64{}
		for _, st := range r.Status().Readers {
			read[st.Tunnels] += st.Stats.Received
		}
		require.Equal(t, map[bool]uint64{false: 2, true: 1}, read)

		for _, s := range r.Sockets() {
			if s.Port() == pids[0] {
				require.NoError(t, s.Close())
			}
		}
		require.False(t, r.Miss("a", testbed.All, testbed.Novel), "no handler reads the upcalls")
		time.Sleep(time.Second)
		r.Settle()
		require.EqualValues(t, 1, r.Status().Counts["reader_restarts"])
		now := r.UpcallPIDs("a")
		require.Len(t, now, len(pids))
		require.NotContains(t, now, pids[0])
		require.Equal(t, pids[1:], now[1:])
		require.Equal(t, now, r.UpcallPIDs("b"))
		require.True(t, r.Miss("a", testbed.All, testbed.Novel))
		r.Settle()
		require.Contains(t, r.consistent(), translate.FlowKey{Kind: translate.KindSource, Port: r.Number("a"), MAC: testbed.Novel})

		_, err := r.Conn.SetUpcallPIDs(t.Context(), r.Index(), r.Number("b"), 7)
		require.NoError(t, err)
		r.touchPorts()
		r.Settle()
		require.Equal(t, now, r.UpcallPIDs("b"), "what others change is put right")
	})
}

// TestAdoptUpcallSockets checks that the ports of a previous run get new sockets, even if that run had one socket per
// processor.
func TestAdoptUpcallSockets(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		require.True(t, r.Miss("a", testbed.All, testbed.Here1))
		r.Settle()
		before := r.consistent()
		r.stop()
		_, err := r.Conn.SetFeatures(t.Context(), r.Index(), odp.Unaligned|odp.PerCPU, []uint32{7})
		require.NoError(t, err)
		r.start(nil)
		require.Equal(t, before, r.consistent())
		r.Mesh()
		require.True(t, r.Miss("b", testbed.All, testbed.Here2))
		r.Settle()
		require.Contains(t, r.consistent(), translate.FlowKey{Kind: translate.KindSource, Port: r.Number("b"), MAC: testbed.Here2})
	})
}

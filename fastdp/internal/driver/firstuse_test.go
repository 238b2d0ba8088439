package driver

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

type sparseRoutes struct{ overlaytest.Routes }

var _ overlay.MeshRoutes = sparseRoutes{}

func (sparseRoutes) Sparse() bool    { return true }
func (sparseRoutes) HasLeaves() bool { return false }

func (sparseRoutes) PeerState(peer.Name) overlay.PeerState {
	return overlay.PeerState{Alive: true}
}

// reportingFlows returns the number of flows in the kernel that report their frames.
func (r *bench) reportingFlows() (n int) {
	for f, err := range r.Conn.Flows(r.T.Context(), r.Index(), odp.DumpOptions{}) {
		require.NoError(r.T, err)
		for _, a := range f.Actions {
			if upcall, ok := a.(odp.Userspace); ok && translate.IsReport(upcall.Data) {
				n++
			}
		}
	}
	return n
}

func TestNoReportsBetweenRuns(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		for range 2 { // the second run adopts the flows
			r.start(func(c *Config) { c.Sweep = time.Second })
			r.Mesh()
			r.Forwarder.SetRoutes(sparseRoutes{testbed.Routes()})
			r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
			r.Miss("a", testbed.AtB, testbed.Here1)
			time.Sleep(2 * time.Second)
			r.Settle()
			require.Positive(t, r.reportingFlows())

			before := r.consistent()
			r.stop()
			require.Zero(t, r.reportingFlows())
			require.Subset(t, r.Flows(), before)
		}
	})
}

// idleFlowToB starts a driver in a full mesh, and returns its tunnel to B when the flow into it is idle.
func (r *bench) idleFlowToB() *translate.Tunnel {
	r.stop()
	r.start(func(c *Config) { c.Sweep = time.Second })
	r.Mesh()
	r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
	r.sendToB()
	r.afterSweeps()
	return r.translator.Tunnels.Arriving(testbed.FromB, 6784)[0]
}

func (r *bench) sendToB() odptest.Result {
	result, err := r.Kernel.Inject("a", testbed.Frame(testbed.AtB, testbed.Here1))
	require.NoError(r.T, err)
	return result
}

func (r *bench) afterSweeps() {
	time.Sleep(2 * time.Second)
	r.Settle()
}

func TestFullMeshReportsOnlyForIdleTunnels(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		tunnel := r.idleFlowToB()
		require.Zero(t, r.reportingFlows(), "another flow may keep the tunnel busy")

		tunnel.Idle.Store(true)
		r.afterSweeps()
		require.Equal(t, 1, r.reportingFlows())

		uses := tunnel.Uses.Load()
		r.sendToB()
		time.Sleep(2 * settleTime)
		require.Greater(t, tunnel.Uses.Load(), uses)
		require.Zero(t, r.reportingFlows(), "the second frame is not copied")
	})
}

func TestCrashLeavesFewReports(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.idleFlowToB().Idle.Store(true)
		r.afterSweeps()

		// Undo the clean-up of the orderly stop.
		flow, err := r.Conn.GetFlow(t.Context(), r.Index(), odp.Flow{UFID: translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB}.UFID()})
		require.NoError(t, err)
		r.stop()
		require.NoError(t, r.Conn.ModifyFlow(t.Context(), r.Index(), flow))

		for range 10_000 {
			require.Len(t, r.sendToB().Outputs, 1)
			time.Sleep(100 * time.Microsecond)
		}
		dp, err := r.Conn.DatapathByIndex(t.Context(), r.Index())
		require.NoError(t, err)
		require.InDelta(t, reportBurst+reportRate, dp.Stats.Lost, 2, "the copies of one second")

		r.start(nil)
		require.Zero(t, r.count.flowsOrphaned.Load(), "the next driver adopts the flow")
		require.Zero(t, r.reportingFlows())
	})
}

// The link of a leaf probes quickly only if it can tell a stream from single frames.
func TestSweepCountsEveryUse(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep = time.Second })
		r.Mesh()
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()

		tunnel := r.translator.Tunnels.Arriving(testbed.FromB, 6784)[0]
		before := tunnel.Uses.Load()

		const frames = 50
		toB := translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB}
		for range frames {
			require.True(t, r.Kernel.Hit(r.Index(), toB.UFID(), 100))
		}
		time.Sleep(2 * time.Second)

		require.EqualValues(t, frames, tunnel.Uses.Load()-before)

		r.translator.NoteReport(toB, r.Flows()[toB], frames)
		require.EqualValues(t, frames+1, tunnel.Uses.Load()-before, "a report is one frame")
	})
}

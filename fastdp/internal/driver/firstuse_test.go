package driver

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/odp"
)

type sparseRoutes struct{ overlaytest.Routes }

func (sparseRoutes) Sparse() bool            { return true }
func (sparseRoutes) OnDemand(peer.Name) bool { return false }
func (sparseRoutes) Alive(peer.Name) bool    { return true }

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

// Release 0.4 does not adopt a flow that reports its frames.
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

package driver

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

var flowToD = translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtD}

// restartWithUserPort restarts the driver with a port for the overlays in user space.
func (r *bench) restartWithUserPort() {
	r.stop()
	r.start(func(c *Config) { c.UserPort = "user" })
}

// sendToD installs flowToD.
func (r *bench) sendToD() {
	r.Forwarder.LearnRemote(time.Now(), testbed.AtD, testbed.NameD)
	r.Miss("a", testbed.AtD, testbed.Here1)
	r.Settle()
}

// bypassRelay replaces the route to D via B by a direct path in user space.
func (r *bench) bypassRelay() {
	r.Connect(testbed.NameD, netip.MustParseAddr("10.0.0.4"), "sleeve")
	routes := testbed.Routes()
	routes.Hops[testbed.NameD] = testbed.NameD
	r.Forwarder.SetRoutes(routes)
	r.Settle()
}

// After a restart, a direct path may be found before the tunnel to the relay has been chosen again.
func TestAdoptedFlowLeavesItsRelay(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.restartWithUserPort()
		r.Mesh()
		r.sendToD()
		require.Equal(t, testbed.ToB, r.Flows()[flowToD][0].Outer)

		r.restartWithUserPort()
		r.bypassRelay()
		r.Connect(testbed.NameB, testbed.AddrB, "fastdp sleeve")
		require.Equal(t, []translate.Action{testbed.ToPort(r.Number("user"))}, r.consistent()[flowToD])
	})
}

// A peer has crashed and returns as a neighbour.
func TestRetainedFlowLeavesItsRelay(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.restartWithUserPort()
		r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameD), testbed.ID(testbed.Self)), testbed.All, testbed.AtD)
		r.sendToD()

		without := testbed.Routes()
		delete(without.Hops, testbed.NameD)
		delete(without.IDs, testbed.NameD)
		r.Forwarder.SetRoutes(without)
		r.Forwarder.ForgetPeer(testbed.NameD)
		r.Settle()

		r.bypassRelay()
		require.Equal(t, []translate.Action{testbed.ToPort(r.Number("user"))}, r.consistent()[flowToD])
	})
}

// Only the kernel floods over tunnels, so frames to a forgotten address must not go to the switch alone.
func TestFlowIntoUserSpaceIsNotRetained(t *testing.T) {
	for name, forget := range map[string]func(*bench){
		"local restart":  func(r *bench) { r.restartWithUserPort(); r.Mesh() },
		"remote restart": func(r *bench) { time.Sleep(retain.SettleTime); r.Forwarder.ForgetPeer(testbed.NameD) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *bench) {
				r.restartWithUserPort()
				r.Mesh()
				r.bypassRelay()
				r.sendToD()
				require.Equal(t, []translate.Action{testbed.ToPort(r.Number("user"))}, r.Flows()[flowToD])
				forget(r)
				r.Settle()
				require.NotContains(t, r.consistent(), flowToD)
			})
		})
	}
}

// After a restart, a neighbour may be outside this host's part of the broadcast tree.
func TestAdoptedFloodEndsWhenNeighbourIsBack(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		k := translate.FlowKey{Kind: translate.KindFromPort, Port: r.Number("a"), MAC: testbed.All, Proto: testbed.Proto}
		floodsToB := func() bool {
			r.Settle()
			return slices.ContainsFunc(r.consistent()[k], func(a translate.Action) bool { return a.Outer.Dst == testbed.AddrB })
		}
		require.True(t, floodsToB())
		r.stop()
		r.start(nil)
		require.True(t, floodsToB())
		r.Connect(testbed.NameB, testbed.AddrB, "fastdp sleeve")
		r.Forwarder.SetRoutes(overlaytest.Routes{Hops: testbed.Routes().Hops, IDs: testbed.Routes().IDs})
		require.False(t, floodsToB())
	})
}

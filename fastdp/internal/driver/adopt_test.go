package driver

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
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

// A peer has crashed and returns as a neighbour. The Forwarder has forgotten its addresses.
func TestHeldFlowLeavesItsRelay(t *testing.T) {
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
func TestFlowIntoUserSpaceIsNotHeld(t *testing.T) {
	for name, forget := range map[string]func(*bench){
		"local restart":  func(r *bench) { r.restartWithUserPort(); r.Mesh() },
		"remote restart": func(r *bench) { r.Forwarder.ForgetPeer(testbed.NameD); r.Changed(overlay.Change{}) },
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

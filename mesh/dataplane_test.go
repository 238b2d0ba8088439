package mesh

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/vswitch"
)

// withSwitch returns a function that gives a router a switch, which does not run.
func withSwitch(t testing.TB, sw *vswitch.Switch) func(*Router) {
	return func(r *Router) { require.NoError(t, r.SetDataPlane(bareplane.Of(sw))) }
}

// withOverlay is like withSwitch for a new switch with one overlay.
func withOverlay(t testing.TB, o overlay.Overlay) func(*Router) {
	return func(r *Router) {
		sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{Self: r.cfg.Name, Overlays: []overlay.Overlay{o}})
		require.NoError(t, err)
		withSwitch(t, sw)(r)
	}
}

// portedOverlay wants the mesh on a port of its own.
type portedOverlay struct{ overlay.Overlay }

func (portedOverlay) MeshPort() uint16 { return 7000 }

func TestSwitchThatDoesNotFitIsRefused(t *testing.T) {
	memory := overlaytest.NewNetwork().Overlay(name(1), "memory")
	for want, c := range map[string]vswitch.SwitchConfig{
		"the switch belongs to peer " + name(2).String(): {Self: name(2), Overlays: []overlay.Overlay{memory}},
		"listen on TCP port 7000, not 6783":              {Self: name(1), Overlays: []overlay.Overlay{portedOverlay{memory}}},
	} {
		sw, err := vswitch.NewSwitch(c)
		require.NoError(t, err)
		r, err := New(inMemory(meshtest.NewNetwork(0), 1))
		require.NoError(t, err)

		require.ErrorContains(t, r.SetDataPlane(bareplane.Of(sw)), want)
		require.Nil(t, r.sw())
	}
}

// A router that picks its own port learns only in Run that an overlay has another port.
func TestLateMistakesOfSwitchAreProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, medium := meshtest.NewNetwork(0), overlaytest.NewNetwork()
		start(t, inMemory(n, 1), withOverlay(t, medium.Overlay(name(1), "memory")))

		var out log
		sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
			Self: name(2), Log: out.logger(), Overlays: []overlay.Overlay{portedOverlay{medium.Overlay(name(2), "memory")}},
		})
		require.NoError(t, err)
		c := inMemory(n, 2, 1)
		c.Listen, c.Log = netip.AddrPortFrom(host(2), 0), out.logger()
		r := start(t, c, withSwitch(t, sw))

		require.NoError(t, r.WaitPeers(t.Context(), 1))
		time.Sleep(2 * lifecycle.Grace)

		problems := r.Status().Problems
		require.Len(t, problems, 2)
		require.Contains(t, problems[0], "overlay memory needs the mesh to listen on TCP port 7000")
		require.Equal(t, "overlay: switch: Run was not called", problems[1])
		require.Equal(t, 1, strings.Count(out.String(), "TCP port 7000"))
		require.Equal(t, 1, strings.Count(out.String(), "switch is not running"))
	})
}

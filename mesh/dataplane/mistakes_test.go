package dataplane_test

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve"
)

// ownSleeve returns a sleeve that a program has built itself.
func (c *cluster) ownSleeve() *sleeve.Overlay {
	o, err := sleeve.New(sleeve.Config{Self: 1, Socket: c.sleeveAt(addrOf(9)).Socket})
	require.NoError(c.t, err)
	return o
}

func TestMistakesNameTheirRemedy(t *testing.T) {
	for _, tc := range []struct {
		name, want string
		mistake    func(*cluster, *host)
	}{
		{"no router", "Config.Router is required", func(_ *cluster, h *host) { h.Router = nil }},
		{"no host", "set Config.Relay", func(_ *cluster, h *host) { h.Host = nil }},
		{"no port", "set Config.Relay", func(_ *cluster, h *host) { h.Host = dataplane.PortHost(nil) }},
		{"no carrier", "dataplane.Sleeve{} works on every host", func(_ *cluster, h *host) { h.Carriers = nil }},
		{"only tcp", "add dataplane.Sleeve{}", func(_ *cluster, h *host) { h.Only = []string{"tcp", "misspelt"} }},
		{"real socket on a simulated network", "set Sleeve.Socket", func(_ *cluster, h *host) {
			h.Carriers = []dataplane.Carrier{dataplane.Sleeve{}}
		}},
		{"another port", "listen on TCP port 7000, not 6783", func(c *cluster, h *host) {
			h.Carriers = []dataplane.Carrier{c.sleeveAt(netip.AddrPortFrom(addrOf(1).Addr(), 7000))}
		}},
		{"old protocol only", "the whole result of its Overlays method", func(c *cluster, h *host) {
			h.Carriers = []dataplane.Carrier{carrier{overlays: []overlay.Overlay{c.ownSleeve()}}}
		}},
		{"no encryption", "mesh.Config.TrustedSubnets", func(_ *cluster, h *host) { h.prefer(carrier{plain: true}) }},
		{"router runs already", "before you call Router.Run", func(c *cluster, h *host) {
			go h.Router.Run(c.t.Context())
			synctest.Wait()
		}},
		{"second data plane", "list all carriers in one call", func(c *cluster, h *host) {
			own := carrier{overlays: []overlay.Overlay{c.frames.Overlay(1, "own")}}
			_, err := dataplane.Attach(dataplane.Config{Router: h.Router, Relay: true, Carriers: []dataplane.Carrier{own}})
			require.NoError(c.t, err)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				h := c.host(1)
				tc.mistake(c, h)

				_, err := dataplane.Attach(h.Config)
				require.ErrorContains(t, err, tc.want)
			})
		})
	}
}

func TestSleeveNeedsThePortOfTheMesh(t *testing.T) {
	router, err := mesh.New(mesh.Config{Name: 1, Plaintext: true, Listen: netip.MustParseAddrPort("127.0.0.1:0")})
	require.NoError(t, err)

	_, err = dataplane.Attach(dataplane.Config{Router: router, Relay: true, Carriers: []dataplane.Carrier{dataplane.Sleeve{}}})
	require.ErrorContains(t, err, "put it into mesh.Config.Listen")
}

func TestFailedAttachCanBeRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.host(1), c.host(2)

		wrong := a.Config
		elsewhere := netip.AddrPortFrom(addrOf(1).Addr(), 7000)
		wrong.Carriers = []dataplane.Carrier{c.sleeveAt(elsewhere)}
		_, err := dataplane.Attach(wrong)
		require.Error(t, err)
		require.NoError(t, c.sleeveAt(elsewhere).Socket.Close(), "the socket was closed")

		c.start(a, b)
		requireConnected(t, a, b)
	})
}

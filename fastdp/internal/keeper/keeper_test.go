package keeper_test

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestPathReportsRetainedTunnel(t *testing.T) {
	onBothKernels(t, false, func(t *testing.T, h *host) {
		after := func(e event) vswitch.Path {
			e(h)
			h.pause()
			return h.forwarder.Path(nameB).Retained
		}
		forwarding := vswitch.Path{Kind: "retained", Works: true}

		require.Zero(t, after(all()), "the link is in use")
		require.Equal(t, forwarding, after(crash))
		require.False(t, h.forwarder.Reachable(nameB), "the tunnel carries only the kernel's frames")
		require.Equal(t, forwarding, after(restart), "the routes have never named the peer")
		require.Equal(t, vswitch.Path{Kind: "retained"}, after(all((*host).cutPower, wait(700*time.Millisecond))))
		require.Zero(t, after(wait(hold)))
	})
}

func TestRebuiltHostDoesNotAnswerForItsPredecessor(t *testing.T) {
	onBothKernels(t, false, func(t *testing.T, h *host) {
		crash(h)
		h.b = h.newConnection(testbed.NameD, testbed.AddrB, "fastdp2")
		h.route(testbed.NameD, testbed.NameD)
		all((*host).establish, verdict)(h)

		require.Zero(t, h.forwarder.Path(nameB).Retained)
		h.require(elsewhere)
	})
}

func TestAddressesLastAsLongAsTheirTunnel(t *testing.T) {
	onBothKernels(t, false, func(t *testing.T, h *host) {
		isKnown := func() bool {
			h.pause()
			h.forwarder.Expire(time.Now())
			_, known := h.forwarder.Station(testbed.AtB)
			return known
		}

		all((*host).listHost, crash, wait(2*vswitch.MACAge))(h)
		require.True(t, isKnown())

		all((*host).unlistHost, wait(hold))(h)
		require.False(t, isKnown())
	})
}

// Frames to a forgotten address would be flooded, while the broadcast tree is still incomplete.
func TestAdoptedAddressSurvivesANewShortID(t *testing.T) {
	onBothKernels(t, false, func(t *testing.T, h *host) {
		all(restart, renumber(self), (*host).connectRelay, (*host).viaRelay, (*host).pause)(h)

		at, _ := h.forwarder.Station(testbed.AtB)
		require.Equal(t, nameB, at)
	})
}

// The kernel of B has kept sending for longer than the hold time.
func TestAddressIsLearnedWhenItsPeerReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, newOpenVSwitch, false)
		all(crash, wait(2*hold))(h)
		h.require(closed)

		all((*host).connect, (*host).establish, (*host).pause)(h)
		h.receive(testbed.Here1, testbed.AtB)
		at, _ := h.forwarder.Station(testbed.AtB)
		require.Equal(t, nameB, at)
	})
}

func TestKeysAreRenewedWithTheirTunnel(t *testing.T) {
	onBothKernels(t, false, func(t *testing.T, h *host) {
		all((*host).listHost, wait(hold))(h)
		require.Zero(t, h.renewals.Load(), "the host has a link")

		all(crash, wait(hold))(h)
		require.EqualValues(t, hold/sweep, h.renewals.Load())
	})
}

// A relay drops the frames until it has heard of a new short ID. Only Open vSwitch still accepts the former ID.
func TestFormerShortIDBesideARelay(t *testing.T) {
	for name, change := range map[string]event{
		"this host": all(restart, renumber(self), (*host).connectRelay),
		"the peer":  all(crash, renumber(nameB)),
	} {
		t.Run(name, func(t *testing.T) {
			onBothKernels(t, false, func(t *testing.T, h *host) {
				all(change, (*host).viaRelay, (*host).pause)(h)
				_, accepts := h.kernel.(*openVSwitch)
				require.Equal(t, accepts, slices.Contains(h.send(), toB))

				settle(h)
				h.require(elsewhere)
			})
		})
	}
}

// The frames of D pass this host in the kernel, whichever way this host's own frames take to D.
func TestRelayedFramesOutliveTheirSource(t *testing.T) {
	const nameD, nameE = testbed.NameD, testbed.NameD + 1

	for name, hop := range map[string]peer.Name{"in the kernel": nameB, "in user space": nameC} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t, newOpenVSwitch, false)
				toE := exit{remote: netip.MustParseAddr("10.0.0.5"), vni: translate.NewVNI(testbed.ID(nameD), testbed.ID(nameE))}
				relay := func() []exit {
					h.pause()
					return h.trace(func() { h.kernel.fromTunnel(toE.vni, testbed.Frame(testbed.Novel, testbed.AtD)) })
				}

				h.newConnection(nameE, toE.remote, "fastdp2").kernel(overlay.Event{Kind: overlay.Established})
				h.route(nameE, nameE)
				h.route(nameD, hop)
				require.Equal(t, []exit{toE}, relay())

				delete(h.routes.Hops, nameD)
				delete(h.routes.IDs, nameD)
				h.publishRoutes()
				require.Equal(t, []exit{toE}, relay())

				time.Sleep(hold)
				require.Empty(t, relay())
			})
		})
	}
}

// Relays and other overlays need the daemon.
func TestStoppingBridgeRestoresTunnelOnStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, newBridge, false)
		all((*host).tunnelFails, (*host).sleeveWorks, (*host).pause)(h)
		h.require(elsewhere)

		h.stop()
		h.require(inTunnel)
	})
}

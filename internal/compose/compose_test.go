package compose

import (
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
)

func newSwitch(t *testing.T, self peer.Name, o overlay.Overlay) *overlay.Switch {
	sw, err := overlay.NewSwitch(overlay.SwitchConfig{Self: self, Overlays: []overlay.Overlay{o}})
	require.NoError(t, err)
	return sw
}

// prepare returns the links of a connection, whose control messages go to *otherEnd.
func prepare(t *testing.T, sw *overlay.Switch, remote peer.Name, uid uint64, otherEnd **overlay.Bundle) *overlay.Bundle {
	params := overlay.Params{
		Self: sw.Forwarder().Self(), Remote: remote, ConnUID: uid, FastFailover: true,
		Features: map[string]string{overlay.FeatureKey: "memory"},
	}
	send := func(tag byte, payload []byte) error {
		(*otherEnd).Control(tag, payload)
		return nil
	}

	b, err := sw.Prepare(params, send, func(overlay.Event) {})
	require.NoError(t, err)
	t.Cleanup(b.Close)
	return b
}

func TestGatewayProbeWaitsForNewConnection(t *testing.T) {
	const standby, relay, gateway peer.Name = 1, 2, 3

	synctest.Test(t, func(t *testing.T) {
		links := overlaytest.NewNetwork()
		own := links.Overlay(standby, "memory")
		sw := newSwitch(t, standby, own)

		// Only the link to the relay has a second end, and answers.
		var toRelay, toStandby *overlay.Bundle
		toRelay = prepare(t, sw, relay, 1, &toStandby)
		toStandby = prepare(t, newSwitch(t, relay, links.Overlay(relay, "memory")), standby, 1, &toRelay)
		for _, b := range []*overlay.Bundle{toRelay, toStandby, prepare(t, sw, gateway, 2, nil)} {
			b.Confirm()
		}
		synctest.Wait()
		sw.Forwarder().SetRoutes(overlaytest.Routes{Hops: map[peer.Name]peer.Name{relay: relay, gateway: relay}})

		probe := gatewayProbe(sw.Forwarder())
		require.Equal(t, relay, sw.Forwarder().Path(gateway).Best.Via)
		require.True(t, probe(gateway))

		own.Hold(gateway, io.EOF)
		synctest.Wait()
		require.False(t, probe(gateway))
	})
}

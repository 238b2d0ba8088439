package driver

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestStationMovesToLocalPort(t *testing.T) {
	fromB := translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self))
	for name, looped := range map[string]bool{"move": false, "echo": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *bench) {
				port := overlaytest.NewPort("tap")
				sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
					Self: testbed.Self, Forwarder: r.Forwarder, Port: port,
					Overlays: []overlay.Overlay{overlaytest.NewNetwork().Overlay(testbed.Self, "sleeve")},
				})
				require.NoError(t, err)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				go func() { _ = sw.Run(ctx) }()
				r.Mesh()
				r.MissFromB(fromB, testbed.All, testbed.AtB)
				r.Settle()

				r.Miss("a", testbed.All, testbed.AtB)
				probe := <-port.Written()
				source := translate.FlowKey{Kind: translate.KindSource, Port: r.Number("a"), MAC: testbed.AtB}
				require.NotContains(t, r.Flows(), source, "a drop flow would lose the station's next frames")
				if looped {
					seen := len(r.Kernel.Executed())
					r.MissFromB(fromB, testbed.All, overlay.MAC(probe[6:12]))
					r.Settle()
					require.Empty(t, r.Executed(&seen), "the probe must not enter the loop again")
				}
				time.Sleep(200 * time.Millisecond)
				r.Miss("a", testbed.All, testbed.AtB)
				r.Settle()
				at, _ := r.Forwarder.Station(testbed.AtB)
				require.Equal(t, looped, at == testbed.NameB)
				require.Equal(t, looped, len(r.consistent()[source]) == 0)
			})
		})
	}
}

func TestRemoteAddressFloodGetsNoFlows(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		for r.Forwarder.Admit(time.Now(), testbed.Novel, testbed.NameB) == vswitch.DropNone {
		}
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.Novel)
		r.Settle()
		require.Empty(t, r.Flows())
		require.Empty(t, r.Forwarder.MACs())
	})
}

package plainudp

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
)

// loopback returns an address of this machine that nothing else uses. Only Linux has more than one.
func loopback() netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, byte(100 + rand.N(100)), byte(rand.N(256)), byte(1 + rand.N(254))}), 17783)
}

func runUntilEnd(t *testing.T, run func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() {
		if err := run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(running.Wait)
}

func TestConformance(t *testing.T) {
	open := func(t *testing.T, self peer.Name) overlaytest.End {
		at := loopback()
		e, err := Carrier{Port: 17790}.Open(dataplane.Setup{Peer: overlay.Local{Name: self, Listen: at}})
		require.NoError(t, err)
		runUntilEnd(t, e.Run)
		return overlaytest.End{Overlay: e.Overlays()[0], Self: self, Addr: at}
	}

	overlaytest.TestOverlay(t, overlaytest.Carrier{
		Real: true, ClearOnly: true,
		Open: func(t *testing.T) (a, b overlaytest.End) { return open(t, 1), open(t, 2) },
	})
}

func TestTrustedHostsPreferIt(t *testing.T) {
	start := func(self peer.Name, at netip.AddrPort, targets ...string) (*mesh.Router, *overlaytest.Port) {
		router, err := mesh.New(mesh.Config{
			Name: self, Listen: at, Targets: targets, Password: []byte("k8Tz0qLw5RbN3vXe7HcJ1mYd"),
			TrustedSubnets: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
		})
		require.NoError(t, err)

		port := overlaytest.NewPort("tap0")
		carriers := []dataplane.Carrier{Carrier{Port: 17790}, dataplane.Sleeve{}}
		_, err = dataplane.Attach(dataplane.Config{Router: router, Host: dataplane.PortHost(port), Carriers: carriers})
		require.NoError(t, err)
		runUntilEnd(t, router.Run)
		return router, port
	}

	at := loopback()
	_, receiver := start(1, at)
	router, sender := start(2, loopback(), at.String())

	frame := append([]byte("\xff\xff\xff\xff\xff\xff\x02\x00\x00\x00\x00\x02\x88\xb5"), "hello"...)
	require.Eventually(t, func() bool {
		_ = sender.Inject(frame)
		c := router.Status().Connections
		return len(receiver.Written()) > 0 && len(c) == 1 && c[0].Link.Overlay == name && c[0].Link.Established && c[0].Link.Sent.Frames > 0
	}, time.Minute, 10*time.Millisecond)
}

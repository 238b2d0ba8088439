package nodetest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// ownCarrier is a program's carrier, and its engine once it is open.
type ownCarrier struct {
	frames  *overlaytest.Network
	running *atomic.Int32
	overlay overlay.Overlay
}

func (ownCarrier) Encrypts() bool                { return true }
func (c ownCarrier) Overlays() []overlay.Overlay { return []overlay.Overlay{c.overlay} }

func (c ownCarrier) Open(s dataplane.Setup) (dataplane.Engine, error) {
	c.overlay = c.frames.Overlay(s.Peer.Name, "own")
	return c, nil
}

func (c ownCarrier) Run(ctx context.Context) error {
	c.running.Add(1)
	defer c.running.Add(-1)

	<-ctx.Done()
	return nil
}

func TestOwnCarrierIsPreferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := nodetest.NewNetwork(t, time.Millisecond)
		own := ownCarrier{frames: overlaytest.NewNetwork(), running: new(atomic.Int32)}
		join := func(host string, carriers ...dataplane.Carrier) *node.Node {
			n, err := network.Host(host).Join(t.Context(), node.Config{
				Password: "secret", Peers: []string{"a"}, Tune: func(s *node.Settings) { s.Carriers = carriers },
			})
			require.NoError(t, err)
			return n
		}

		a := join("a", own)
		join("b", own)
		join("c")
		time.Sleep(time.Minute)

		inUse := map[string]string{}
		for _, c := range a.Status().Mesh.Connections {
			inUse[c.Nickname] = c.Link.Overlay
		}
		require.Equal(t, map[string]string{"b": "own", "c": "sleeve2"}, inUse)

		require.NoError(t, a.Close())
		require.EqualValues(t, 1, own.running.Load())
	})
}

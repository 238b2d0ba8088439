package mesh

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
)

func TestEvictedPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tcp, frames := meshtest.NewNetwork(time.Millisecond), overlaytest.NewNetwork()
		launch := func(i int, as peer.Name, targets ...int) *running {
			c := inMemory(tcp, i, targets...)
			c.Name, c.Password, c.NoDiscovery = as, []byte("secret"), true
			defer time.Sleep(time.Minute)
			return start(t, c, withOverlay(t, frames.Overlay(as, "test")))
		}
		b := launch(2, name(2))
		a := launch(1, name(1), 2)
		target, onlyB := host(2).String(), map[peer.Name]netip.Addr{name(2): a.Status().Connections[0].Address.Addr()}
		evicted := func() map[peer.Name]netip.Addr { synctest.Wait(); return a.sw().Forwarder().Evicted() }

		a.Forget(target)
		require.Equal(t, onlyB, evicted(), "forgotten")
		require.NoError(t, a.Connect(false, target))
		require.Empty(t, evicted(), "added again")

		b.stop()
		require.Empty(t, evicted(), "a stopped peer keeps its grace period")
		a.SetRevoked([]peer.Identity{{Name: name(2)}})
		require.Equal(t, onlyB, evicted(), "revoked while it is down")

		a.stop()
		a = launch(1, name(1))
		a.SetRevoked([]peer.Identity{{Name: name(2)}})
		launch(2, name(2), 1).stop()
		require.Equal(t, onlyB, evicted(), "refused after a restart")
		b = launch(2, name(3), 1)
		require.Equal(t, map[peer.Name]netip.Addr{name(2): {}}, evicted(), "another peer has the address")
		a.SetRevoked(nil)
		require.Empty(t, evicted())
		a.stop()
		b.stop()
	})
}

// Sessions are controlled by streams, so they end too.
func TestRevocationEndsRelayedStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tcp := meshtest.NewNetwork(time.Millisecond)
		var rs []*running
		for i, targets := range [][]int{{2}, nil, {2}} {
			c := inMemory(tcp, i+1, targets...)
			c.NoDiscovery = true
			rs = append(rs, start(t, c))
		}
		time.Sleep(10 * time.Second)
		l, err := rs[0].Listen("service")
		require.NoError(t, err)
		_, err = rs[2].Dial(t.Context(), name(1), "service")
		require.NoError(t, err)
		conn, err := l.Accept()
		require.NoError(t, err)
		rs[0].SetRevoked([]peer.Identity{{Name: name(3)}})
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(time.Second)))
		_, err = conn.Read(make([]byte, 1))
		require.ErrorContains(t, err, "route")
		_, err = rs[2].Dial(t.Context(), name(1), "service")
		require.Error(t, err)
		for _, r := range rs {
			r.stop()
		}
	})
}

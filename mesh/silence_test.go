package mesh

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// TestRouteAroundFailedHost: peers 1 and 3 reach each other through 2 or 4. Host 2 fails without closing its connections, and returns.
func TestRouteAroundFailedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		var failed atomic.Bool
		var rs []*running
		for i, targets := range [][]int{{2, 4}, nil, {2, 4}, nil} {
			c := inMemory(n, i+1, targets...)
			c.NoDiscovery = true
			rs = append(rs, start(t, c, func(r *Router) {
				r.connector.transport.Unanswered = func(c net.Conn) bool {
					return failed.Load() && (transport.AddrPortOf(c.LocalAddr()).Addr() == host(2) || transport.AddrPortOf(c.RemoteAddr()).Addr() == host(2))
				}
			}))
		}
		report := func(kind overlay.EventKind) {
			for _, r := range rs {
				for to, l := range r.view.Load().neighbours {
					if r == rs[1] || to == name(2) {
						r.connector.health.report(l, overlay.Event{Kind: kind})
					}
				}
			}
		}
		hop := func(from, to int) peer.Name {
			g := rs[from-1].view.Load().graph
			hop, _ := g.FrameHop(name(to))
			return hop
		}
		time.Sleep(20 * time.Second)
		require.Equal(t, name(2), hop(1, 3))
		link := rs[0].view.Load().neighbours[name(2)]

		report(overlay.OnHold) // only the data plane is blocked, or the program is busy
		time.Sleep(20 * time.Second)
		require.Equal(t, name(2), hop(1, 3))

		n.Cut(host(1), host(2))
		n.Cut(host(3), host(2))
		failed.Store(true)
		report(overlay.OnHold)
		time.Sleep(7 * time.Second)
		require.Equal(t, name(4), hop(1, 3))
		require.Equal(t, name(4), hop(3, 1))
		require.Equal(t, name(1), hop(2, 1), "a host without a network keeps its routes")

		n.Heal(host(1), host(2))
		n.Heal(host(3), host(2))
		report(overlay.Healthy) // earlier than the connections, which wait for a retransmission
		time.Sleep(time.Second)
		require.Equal(t, name(2), hop(1, 3))
		failed.Store(false)
		time.Sleep(time.Minute)
		require.Equal(t, name(2), hop(1, 3))

		report(overlay.OnHold) // it returns, and fails for good before the first examination
		time.Sleep(time.Second)
		report(overlay.Healthy)
		time.Sleep(time.Second)
		report(overlay.OnHold)
		time.Sleep(4 * time.Second)
		failed.Store(true)
		time.Sleep(2 * time.Second)
		require.Equal(t, name(4), hop(1, 3))
		require.Same(t, link, rs[0].view.Load().neighbours[name(2)], "the connection is the same")
		for _, r := range rs {
			r.stop()
		}
	})
}

// TestRouteAroundMostRelays: peers 1 and 3 reach each other through 2, 4 and 5. Hosts 2 and 4 lose power together. Later the network of host 1
// fails: it announces no neighbour as failed then, nor while it hears them again one after the other.
func TestRouteAroundMostRelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		var rs []*running
		var failed sync.Map // netip.Addr
		for i, targets := range [][]int{{2, 4, 5}, nil, {2, 4, 5}, nil, nil} {
			c := inMemory(n, i+1, targets...)
			c.NoDiscovery = true
			rs = append(rs, start(t, c, func(r *Router) {
				r.connector.transport.Unanswered = func(c net.Conn) bool {
					_, local := failed.Load(transport.AddrPortOf(c.LocalAddr()).Addr())
					_, remote := failed.Load(transport.AddrPortOf(c.RemoteAddr()).Addr())
					return local || remote
				}
			}))
		}
		report := func(from, to int, kind overlay.EventKind) {
			if l := rs[from-1].view.Load().neighbours[name(to)]; l != nil {
				rs[from-1].connector.health.report(l, overlay.Event{Kind: kind})
			}
		}
		time.Sleep(20 * time.Second)
		for _, dead := range []int{2, 4} {
			failed.Store(host(dead), true)
			report(1, dead, overlay.OnHold)
			report(3, dead, overlay.OnHold)
		}
		time.Sleep(7 * time.Second)
		g := rs[0].view.Load().graph
		hop, _ := g.FrameHop(name(3))
		require.Equal(t, name(5), hop)

		established := func() (list []peer.Name) {
			for _, c := range rs[0].Status().Connections {
				<-rs[0].loop.Do(func() {
					for own := range rs[0].topo.Own().Conns.All() {
						if own.Remote == c.Name && own.Established {
							list = append(list, c.Name)
						}
					}
				})
			}
			return list
		}
		require.Equal(t, []peer.Name{name(5)}, established())
		failed.Store(host(1), true)
		report(1, 5, overlay.OnHold)
		time.Sleep(7 * time.Second)
		require.Len(t, established(), 3)
		failed.Clear()
		report(1, 5, overlay.Healthy)
		time.Sleep(time.Second)
		require.Len(t, established(), 3)
		time.Sleep(20 * time.Second)
		require.Len(t, established(), 3)
		for _, r := range rs {
			r.stop()
		}
	})
}

// TestLinkWithoutAnswer: the address of a peer has changed, and it has given up the old connection before we do. We accept the new one at
// once, whichever has the lower UID.
func TestLinkWithoutAnswer(t *testing.T) {
	r, err := New(Config{Name: name(1), Plaintext: true})
	require.NoError(t, err)
	add := func(uid uint64) error {
		return r.connector.table.add(idleNeighbour(t, r, uid, wire.Features{Name: name(2), UID: 7}), time.Now())
	}
	require.NoError(t, add(5))
	require.ErrorIs(t, add(9), reason.ErrDuplicate)
	r.connector.transport.Unanswered = func(net.Conn) bool { return true }
	require.NoError(t, add(9))
}

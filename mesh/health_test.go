package mesh

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
)

// The path has recovered, but the dialling end's TCP connection has not. The other end sees nothing wrong
// with the old connection, and must prefer the new one whichever has the lower UID.
func TestStalledConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tcp, frames := meshtest.NewNetwork(time.Millisecond), overlaytest.NewNetwork()
		var rs []*running
		for i, targets := range [][]int{{2}, nil} {
			c := inMemory(tcp, i+1, targets...)
			c.NoDiscovery = true // otherwise the second peer may redial first and become the dialling end
			rs = append(rs, start(t, c, withOverlay(t, frames.Overlay(c.Name, "test")), func(r *Router) {
				r.connector.transport.Unanswered = func(net.Conn) bool { return i == 0 }
			}))
		}
		time.Sleep(10 * time.Second)
		replaced := 0
		for range 8 {
			old := rs[0].view.Load().neighbours[name(2)]
			rs[0].connector.health.report(old, overlay.Event{Kind: overlay.Up})
			time.Sleep(stallInterval + 10*time.Second)
			require.NotSame(t, old, rs[0].view.Load().neighbours[name(2)])
			for _, r := range rs {
				require.Len(t, r.Status().Connections, 1)
				require.Equal(t, "established", r.Status().Connections[0].State)
			}
			if errors.Is(rs[1].Status().Ended[0].Err, reason.ErrReplaced) {
				replaced++
			}
		}
		// The old connection is not really stalled here, so its close occasionally overtakes the new
		// handshake. The first peer then also redials, and the usual tie-break picks the connection.
		require.GreaterOrEqual(t, replaced, 4)
		for _, r := range rs {
			r.stop()
		}
	})
}

// backingOff is a Network whose first connection delivers nothing more once stalled is set.
type backingOff struct {
	Network
	dialled bool
	stalled atomic.Bool
}

func (b *backingOff) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	c, err := b.Network.Dial(ctx, from, to)
	if err == nil && !b.dialled {
		c, b.dialled = backedOffConn{c, &b.stalled}, true
	}
	return c, err
}

type backedOffConn struct {
	net.Conn
	stalled *atomic.Bool
}

func (c backedOffConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.stalled.Load() {
			return n, err
		}
	}
}

// The accepting end had data in flight during an outage. Its kernel acknowledges, but sends nothing.
func TestConnectionIsReplacedWhenOtherEndBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tcp, frames := meshtest.NewNetwork(time.Millisecond), overlaytest.NewNetwork()
		var rs []*running
		var networks [2]backingOff
		for i, targets := range [][]int{nil, {1}} {
			c := inMemory(tcp, i+1, targets...)
			networks[i].Network, c.Network, c.NoDiscovery = c.Network, &networks[i], true
			rs = append(rs, start(t, c, withOverlay(t, frames.Overlay(c.Name, "test"))))
			time.Sleep(10 * time.Second)
		}
		old := rs[1].view.Load().neighbours[name(1)]
		survivesRecovery := func() bool {
			rs[1].connector.health.report(old, overlay.Event{Kind: overlay.Up})
			time.Sleep(stallInterval + time.Second)
			n := rs[1].view.Load().neighbours[name(1)]
			require.NotNil(t, n)
			return n == old
		}
		require.True(t, survivesRecovery())
		networks[1].stalled.Store(true)
		require.False(t, survivesRecovery())
		for _, r := range rs {
			r.stop()
		}
	})
}

// When a connection has just been replaced, the graph still shows the route over the old connection. That
// is no alternative route, so even a large mesh must be told about the new link immediately.
func TestOnlyLinkIsAdvertisedImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tcp := meshtest.NewNetwork(time.Millisecond)
		r, other := start(t, inMemory(tcp, 1, 2)), start(t, inMemory(tcp, 2))
		time.Sleep(10 * time.Second)
		n := r.view.Load().neighbours[name(2)]
		<-r.loop.Do(func() {
			for i := range topology.LargeMesh {
				r.topo.Put(&topology.Entry{Name: 1<<40 + peer.Name(i)})
			}
			n.established = false
			r.routing.advertise(time.Now())
		})
		r.connector.health.report(n, overlay.Event{Kind: overlay.Established})
		synctest.Wait()
		conns := slices.Collect(r.topo.Own().Conns.All())
		require.Len(t, conns, 1)
		require.True(t, conns[0].Established)
		r.stop()
		other.stop()
	})
}

// After an outage, TCP's backoff decides which connection resumes first. A peer with outdated routes sends
// frames that relays drop, so any connection has to bring it up to date.
func TestFirstResumedConnectionHasAllUpdates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const peers = 12
		s := newSimulation(t)
		defer s.stop()
		for i := 1; i <= peers; i++ {
			s.start(i)
		}
		time.Sleep(time.Minute)
		away, others := s.rs[peers-1], s.rs[:peers-1]
		toAway := func(r *running) *neighbour { return r.view.Load().neighbours[name(peers)] }
		lazy := slices.IndexFunc(others, func(r *running) bool { return !toAway(r).tree.Eager() })
		require.NotEqual(t, -1, lazy)

		for i, r := range others {
			s.net.Cut(host(i+1), host(peers))
			r.connector.health.report(toAway(r), overlay.Event{Kind: overlay.Down, Err: reason.ErrHostSilent})
		}
		time.Sleep(500 * time.Millisecond)
		for _, r := range others {
			r.connector.health.report(toAway(r), overlay.Event{Kind: overlay.Up})
		}
		s.net.Heal(host(lazy+1), host(peers))
		time.Sleep(500 * time.Millisecond)
		for i, r := range others {
			require.Equal(t, r.topo.Own().Version, away.topo.Entry(name(i+1)).Version, "peer %d", i+1)
		}
	})
}

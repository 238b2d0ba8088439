package mesh

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// TestConfirmedLinkStays: of two simultaneous connections to one peer, one replaces the other. Frames use the links of the
// remaining one, whenever the other closes its own.
func TestConfirmedLinkStays(t *testing.T) {
	sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
		Self: name(1), Overlays: []overlay.Overlay{overlaytest.NewNetwork().Overlay(name(1), "fake")},
	})
	require.NoError(t, err)
	r, err := New(Config{Name: name(1), Plaintext: true})
	require.NoError(t, err)
	withSwitch(t, sw)(r)
	var links []*neighbour
	for _, uid := range []uint64{9, 5} { // the smaller one stays
		links = append(links, idleNeighbour(t, r, uid, wire.Features{
			Name: name(2), UID: 7, Overlays: "fake", Raw: map[string]string{vswitch.FeatureKey: "fake"},
		}))
	}
	for _, l := range links {
		require.NoError(t, r.connector.table.add(l, time.Now()))
		require.NotNil(t, sw.Forwarder().Link(name(2), name(1), name(2)), "from then on")
	}
	require.ErrorIs(t, context.Cause(links[0].Context()), reason.ErrDuplicate)
	links[0].bundle.Close()
	require.NotNil(t, sw.Forwarder().Link(name(2), name(1), name(2)))
	links[1].bundle.Close()
	require.Nil(t, sw.Forwarder().Link(name(2), name(1), name(2)))
}

// TestStateAfterView: a new link gets the states of channels when the view has it. What a channel sent in between would go nowhere.
func TestStateAfterView(t *testing.T) {
	r, err := New(Config{Name: name(1), Plaintext: true})
	require.NoError(t, err)
	_, err = gossip.NewState(r, "names", gossip.Set{}, gossip.DecodeSet, nil)
	require.NoError(t, err)
	l := idleNeighbour(t, r, 0, wire.Features{Name: name(2), UID: 7})
	require.NoError(t, r.connector.table.add(l, time.Now()))
	require.Empty(t, r.channels.all()[0].inbox.stateTo)
	r.routing.advertise(time.Now())
	require.Equal(t, l, r.view.Load().neighbours[name(2)])
	require.Equal(t, []*neighbour{l}, r.channels.all()[0].inbox.stateTo)
}

// TestPeerWithoutDataPlane: a program that only gossips stays connected to a host. No frames are routed through it.
func TestPeerWithoutDataPlane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
			Self: name(1), Overlays: []overlay.Overlay{overlaytest.NewNetwork().Overlay(name(1), "sleeve")},
		})
		require.NoError(t, err)
		host, program := start(t, inMemory(n, 1), withSwitch(t, sw)), start(t, inMemory(n, 2, 1))
		time.Sleep(time.Minute)
		require.Len(t, host.Status().Connections, 1)
		require.Equal(t, "pending", host.Status().Connections[0].State)
		require.Empty(t, host.Status().Connections[0].Links, "there is nothing that could fail")
		require.Equal(t, []peer.Name{name(1)}, sw.Forwarder().Routes().Peers())
		host.stop()
		program.stop()
	})
}

// TestRoutesWithoutChange: an update that changes no route leaves the data plane alone, and its broadcast routes in the status.
func TestRoutesWithoutChange(t *testing.T) {
	sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{Self: name(1), Overlays: []overlay.Overlay{&fakeOverlay{}}})
	require.NoError(t, err)
	r, err := New(Config{Name: name(1), Plaintext: true})
	require.NoError(t, err)
	withSwitch(t, sw)(r)
	r.routing.refresh()
	routes := sw.Forwarder().Routes()
	routes.Flood(name(1))
	r.topo.SetOwn(func(*topology.Entry) {})
	r.routing.refresh()
	require.Same(t, routes, sw.Forwarder().Routes())
	require.Len(t, r.Status().BroadcastRoutes, 1)
}

// TestLimitForWeaveNet: peers of Weave Net that dial again after each close do not displace each other without end. A peer
// that is unreachable otherwise can connect.
func TestLimitForWeaveNet(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const limit, peers = 8, 14
		n := meshtest.NewNetwork(time.Millisecond)
		c := inMemory(n, 1)
		c.ConnLimit, c.NoDiscovery = limit, true
		one := start(t, c)
		rs := []*running{one}
		for i := 2; i <= peers; i++ {
			c := old(inMemory(n, i, 1))
			c.ConnLimit = -1
			rs = append(rs, start(t, c))
		}
		time.Sleep(5 * time.Minute)
		require.True(t, knows(peers, rs...)())
		before := map[netip.AddrPort]bool{}
		for _, c := range one.Status().Connections {
			before[c.Address] = true
		}
		require.Len(t, before, limit)
		time.Sleep(5 * time.Minute)
		for _, c := range one.Status().Connections {
			require.True(t, before[c.Address], "the same ones")
		}
		another := old(inMemory(n, peers+1, 1))
		another.NoDiscovery = true
		rs = append(rs, start(t, another))
		time.Sleep(10 * time.Second)
		require.True(t, knows(peers+1, rs...)())
		for _, r := range rs {
			r.stop()
		}
	})
}

// TestLimitOfStar: peers that dial only one target are unreachable without it, so that one keeps all connections it can. Far
// above the limit it refuses others with a reason.
func TestLimitOfStar(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const limit, most = dial.MinConnLimit, dial.MinConnLimit + 64
		n := meshtest.NewNetwork(time.Millisecond)
		rs := []*running{}
		for i := 1; i <= 1+most; i++ {
			c := inMemory(n, i, 1)
			c.ConnLimit, c.NoDiscovery = limit, true
			rs = append(rs, start(t, c))
		}
		time.Sleep(5 * time.Minute)
		require.True(t, knows(1+most, rs...)())
		c := inMemory(n, 2+most, 1)
		c.NoDiscovery = true
		late := start(t, c)
		time.Sleep(time.Minute)
		require.ErrorIs(t, late.Status().Targets[0].Err, ErrLimit)
		rs[1].stop()
		time.Sleep(time.Minute)
		require.Len(t, late.Members(), 1+most, "there is room again")
		for _, r := range append(rs, late) {
			r.stop()
		}
	})
}

// TestLimitWithoutSurplus: a peer that needs all its links, far above the limit, does not search for others all the time.
func TestLimitWithoutSurplus(t *testing.T) {
	r, err := New(Config{Name: name(1), Plaintext: true, ConnLimit: dial.MinConnLimit})
	require.NoError(t, err)
	s, now := r.connector.shedder, time.Now()
	for i := range 100 {
		r.neighbours[name(2+i)] = &neighbour{}
	}
	s.shed(now)
	require.Equal(t, now.Add(shedPause), s.task.Due())
}

// TestControlMessageLost: a link of the data plane that cannot send a control message loses the connection with it, since what
// follows would make no sense to the remote.
func TestControlMessageLost(t *testing.T) {
	r, err := New(Config{Name: name(1), Plaintext: true})
	require.NoError(t, err)
	l := idleNeighbour(t, r, 0, wire.Features{Name: name(2)})
	require.NoError(t, l.sendControl(7, make([]byte, sendq.MaxUrgent)))
	require.NoError(t, l.Context().Err())
	require.ErrorIs(t, l.sendControl(7, nil), reason.ErrQueueFull)
	require.ErrorIs(t, context.Cause(l.Context()), reason.ErrQueueFull)
}

// idleNeighbour returns a connection that has finished its handshake but is not being served.
func idleNeighbour(t *testing.T, r *Router, connUID uint64, remote wire.Features) *neighbour {
	near, far := net.Pipe()
	n := &neighbour{Conn: r.connector.transport.Open(t.Context(), near, false)}
	t.Cleanup(func() {
		n.Close(reason.ErrStopped)
		_ = far.Close()
	})
	n.Session = &wire.Session{ConnUID: connUID, Remote: remote}
	require.NoError(t, r.connector.prepare(n))
	return n
}

package mesh

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

// TestDepartingPeerReportsNoFailures checks every way in which an application can learn that a peer is gone.
func TestDepartingPeerReportsNoFailures(t *testing.T) {
	for how, depart := range map[string]func(*testing.T, *running){
		"cancel":    func(_ *testing.T, r *running) { r.stop() },
		"Leave":     func(t *testing.T, r *running) { require.NoError(t, r.Leave(t.Context())) },
		"duplicate": func(_ *testing.T, r *running) { r.names.withdraw(ErrNameTaken) },
	} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network, recv := meshtest.NewNetwork(time.Millisecond), &echo{}
				for i := 1; i <= 4; i++ {
					m := runMap(t, start(t, inMemory(network, i, 1)), "map")
					require.NoError(t, m.Set(name(i).String(), nil, gossip.WhileMember()))
				}
				var local *gossip.Map
				r := start(t, inMemory(network, 5, 1), func(r *Router) {
					local = runMap(t, r, "map")
					_, err := r.Join("echo", recv)
					require.NoError(t, err)
				})
				time.Sleep(time.Minute)

				events, lists := make(chan []PeerEvent), make(chan [][]gossip.Member)
				go func() { events <- slices.Collect(r.WatchPeers(t.Context())) }()
				go func() { lists <- slices.Collect(r.WatchMembers(t.Context())) }()
				synctest.Wait()
				depart(t, r)
				time.Sleep(time.Minute)
				r.stop()

				var want []string
				peers := 5
				if how == "Leave" {
					want, peers = []string{describe(PeerLeft, name(5), reasonLeft)}, 4
				}
				var got []string
				for _, e := range (<-events)[5:] {
					got = append(got, describe(e.Kind, e.Peer.Name, e.Reason))
				}
				require.Len(t, <-lists, 1)
				require.Equal(t, want, got)
				require.Len(t, r.Peers(), peers)
				require.Zero(t, r.Status().FailedPeers)
				require.Empty(t, recv.take(), "calls of OnPeerGone")
				require.Equal(t, 4, local.Status().Keys, "WhileMember entries")
			})
		})
	}
}

// runMap adds a map that runs until it is closed or the test ends.
func runMap(t *testing.T, bus gossip.Bus, channel string) *gossip.Map {
	m, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: channel})
	require.NoError(t, err)
	go func() { _ = m.Run(t.Context()) }()
	return m
}

// slowListen is a network that takes a second to open a listener.
type slowListen struct{ Network }

func (n slowListen) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	time.Sleep(time.Second)
	return n.Network.Listen(ctx, addr)
}

func TestLeaveBeforeTheRouterHasStarted(t *testing.T) {
	for when, delay := range map[string]time.Duration{"before Run": 0, "while Run opens the listener": 1500 * time.Millisecond} {
		t.Run(when, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := meshtest.NewNetwork(time.Millisecond)
				other := start(t, inMemory(network, 1))
				c := inMemory(network, 2, 1)
				c.Network, c.Plaintext = slowListen{c.Network}, true
				r, err := New(c)
				require.NoError(t, err)
				listener, err := r.Listen("web")
				require.NoError(t, err)
				done := make(chan error, 1)
				time.AfterFunc(time.Second, func() { done <- r.Run(t.Context()) })

				time.Sleep(delay)
				require.ErrorIs(t, r.Leave(t.Context()), ErrClosed)
				require.ErrorIs(t, r.Leave(t.Context()), ErrClosed)
				time.Sleep(time.Minute)
				require.Len(t, done, 1, "Run has not returned")
				require.NoError(t, <-done)
				require.ErrorIs(t, r.WaitSync(t.Context()), ErrClosed)
				_, err = listener.Accept()
				require.ErrorIs(t, err, ErrClosed)
				require.Len(t, other.Members(), 1)
			})
		})
	}
}

func TestLeaveWithoutRunClosesTheListener(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	r, err := New(Config{Name: name(1), Plaintext: true, Listener: listener})
	require.NoError(t, err)
	require.ErrorIs(t, r.Leave(t.Context()), ErrClosed)
	require.ErrorIs(t, listener.Close(), net.ErrClosed)
}

func TestCurrentEventCompletesTheList(t *testing.T) {
	withWatchedMesh(t, 4, nil, func(m *watchedMesh) {
		var current []bool
		for e := range m.rs[0].WatchPeers(m.t.Context()) {
			current = append(current, e.Current)
			if len(current) == 4 { // a slow caller: two changes queue up behind this event
				require.NoError(m.t, m.rs[1].SetMeta("a"))
				require.NoError(m.t, m.rs[2].SetMeta("b"))
				time.Sleep(5 * time.Second)
			}
			if len(current) == 6 {
				break
			}
		}
		require.Equal(m.t, []bool{false, false, false, true, false, true}, current)
	})
}

// The last subscriber of a topic has nothing to hand over, unless it has just published.
func TestLeaveAsLastSubscriber(t *testing.T) {
	for _, age := range []time.Duration{time.Second, 2 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			rs := newSite(t).replicas(1, 2, host(1).String())
			topic, err := gossip.OpenTopic(rs[0], "news", nil)
			require.NoError(t, err)
			defer topic.Close()
			time.Sleep(10 * time.Second)
			require.NoError(t, topic.Publish(t.Context(), []byte("hello")))
			time.Sleep(age)
			err = rs[0].Leave(t.Context())
			require.Equal(t, age < time.Minute, err != nil, "%v", err)
		})
	}
}

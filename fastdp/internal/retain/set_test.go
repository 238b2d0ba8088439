package retain

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	self, nameB, nameC peer.Name = 1, 2, 3

	hold = time.Minute
	rtt  = 10 * time.Millisecond
)

// tunnelTo returns the tunnel to a neighbour, whose short ID and address follow from its name.
func tunnelTo(name peer.Name) Tunnel {
	at := Endpoints{Local: netip.MustParseAddr("10.0.0.1"), Remote: netip.AddrFrom4([4]byte{10, 0, 0, byte(name)}), Port: 6784}
	return Tunnel{Key: Key{Endpoints: at, To: peer.ShortID(name)}, Peer: name, Echo: echo.MAC(name), From: 1}
}

var (
	toB = tunnelTo(nameB)

	throughTunnel = Route{Works: true, Direct: true, Tunnel: toB.Key}
	throughRelay  = Route{Works: true}
	interim       = Route{Works: true, Direct: true, SetsUpTunnel: true}
	newTunnel     = Route{Works: true, Direct: true, Tunnel: Key{Endpoints: tunnelTo(9).Endpoints, To: toB.To}}
)

// world is a Set with a clock and a [Mesh] in which only B has a route.
type world struct {
	set *Set
	now time.Time
	due time.Time

	links    []Link
	route    Route
	names    map[peer.ShortID]peer.Name
	evicted  map[peer.Name]netip.Addr
	reflects bool // the kernel of B
	echoes   int  // sent so far
}

func (w *world) Links() []Link                     { return w.links }
func (w *world) Sparse() bool                      { return false }
func (w *world) Evicted() map[peer.Name]netip.Addr { return w.evicted }

func (w *world) Route(name peer.Name) Route {
	if name != nameB {
		return Route{}
	}
	return w.route
}

func (w *world) Named(id peer.ShortID) (peer.Name, bool) {
	name, ok := w.names[id]
	return name, ok
}

func newWorld() *world {
	return &world{set: NewSet(self, hold), now: time.Unix(1, 0), names: map[peer.ShortID]peer.Name{}, reflects: true}
}

// linked returns a world in which the tunnel to B is in use.
func linked() *world {
	w := newWorld()
	w.names[toB.To] = nameB
	w.observe(throughTunnel, Link{Tunnel: toB, RTT: rtt})
	return w
}

func (w *world) observe(best Route, links ...Link) {
	w.route, w.links = best, links
	w.set.Observe(w, w.now)
	w.tick()
}

// tick answers each echo frame at once if the kernel of B reflects.
func (w *world) tick() {
	var echoes []Echo
	echoes, w.due = w.set.Tick(w.now)
	w.echoes += len(echoes)

	if len(echoes) > 0 && w.reflects {
		for _, e := range echoes {
			w.set.Echoed(e.Frame, w.now)
		}
		w.tick()
	}
}

// wait ticks the set only at its deadlines, so a missing deadline shows.
func (w *world) wait(d time.Duration) {
	end := w.now.Add(d)
	for !w.due.IsZero() && !w.due.After(end) {
		w.now = w.due
		w.tick()
	}
	w.now = end
}

func (w *world) status() Status { return w.set.Snapshot().Tunnels[toB.Key] }

func TestTransitions(t *testing.T) {
	leadsTo := map[state]Route{inUse: throughTunnel, absent: {}, returning: interim, settling: throughRelay, replaced: newTunnel}

	for from, first := range leadsTo {
		for to, second := range leadsTo {
			w := linked()
			w.observe(first)
			require.Equal(t, from, w.set.records[toB.Key].state)

			if from == replaced && to != inUse {
				to = replaced
			}
			w.observe(second)
			require.Equal(t, to, w.set.records[toB.Key].state, "from %d", from)
		}
	}
}

func TestTunnelInUseCostsNothing(t *testing.T) {
	w := linked()
	before := w.set.Snapshot()
	w.observe(w.route, w.links...)

	require.Zero(t, w.due)
	require.Zero(t, w.echoes)
	require.Same(t, before, w.set.Snapshot())
}

func TestSettleTimeRunsOnlyWhileAnotherPathStays(t *testing.T) {
	for name, interruption := range map[string]Route{"nothing works": {}, "a tunnel is set up": interim} {
		t.Run(name, func(t *testing.T) {
			w := linked()
			w.observe(throughRelay)
			w.wait(SettleTime - 1)
			w.observe(interruption)
			w.wait(2 * SettleTime)

			w.observe(throughRelay)
			w.wait(SettleTime - 1)
			w.observe(throughRelay)
			require.False(t, w.status().Replaced)
			w.wait(1)
			require.True(t, w.status().Replaced)

			sent := w.echoes
			w.wait(SettleTime)
			require.Equal(t, sent, w.echoes, "nothing depends on them any more")
		})
	}
}

func TestHoldTimeStartsWhenTheLinkGoes(t *testing.T) {
	w := linked()
	w.observe(Route{}, w.links...)
	w.wait(time.Hour)

	w.observe(Route{})
	w.wait(hold - 1)
	w.observe(Route{})
	require.Contains(t, w.set.Snapshot().Reflectors, toB.Echo)

	w.wait(1)
	require.Empty(t, w.set.Snapshot().Tunnels)
	require.Zero(t, w.due)
}

func TestLiveness(t *testing.T) {
	open, silent := []Link{{Tunnel: toB, RTT: rtt}}, []Link{{Tunnel: toB, RTT: rtt, Silent: true}}
	blind := slices.Clone(silent)
	blind[0].Echo = [6]byte{}

	for name, c := range map[string]struct {
		best     Route
		links    []Link
		reflects bool
		after    time.Duration
		want     retained.Entry
	}{
		"in use":                       {throughTunnel, open, true, time.Hour, retained.Entry{State: paths.Late}},
		"crashed":                      {Route{}, nil, true, 0, retained.Entry{State: paths.Up}},
		"first echo in flight":         {Route{}, nil, false, 100 * time.Millisecond, retained.Entry{State: paths.Late}},
		"no echo":                      {Route{}, nil, false, 700 * time.Millisecond, retained.Entry{State: paths.Down}},
		"frozen":                       {throughTunnel, silent, true, 0, retained.Entry{State: paths.Up, Frozen: true}},
		"silent for a round trip":      {throughTunnel, silent, false, 2 * rtt, retained.Entry{State: paths.Late}},
		"silent, and no echo in time":  {throughTunnel, silent, false, 3 * rtt, retained.Entry{State: paths.Down}},
		"silent and blind":             {throughTunnel, blind, false, 0, retained.Entry{State: paths.Down, Blind: true}},
		"one of two links is silent":   {throughTunnel, slices.Concat(open, silent), false, time.Second, retained.Entry{State: paths.Late}},
		"avoided":                      {throughRelay, open, true, time.Second, retained.Entry{State: paths.Up}},
		"avoided for a round trip":     {throughRelay, open, false, 2 * rtt, retained.Entry{State: paths.Late}},
		"avoided, and no echo in time": {throughRelay, open, false, 3 * rtt, retained.Entry{State: paths.Down}},
	} {
		t.Run(name, func(t *testing.T) {
			w := linked()
			w.reflects = c.reflects
			w.observe(c.best, c.links...)
			w.wait(c.after)

			entry, ok := w.set.Snapshot().Entry(nameB)
			require.True(t, ok)
			require.Equal(t, c.want, entry)
		})
	}
}

func TestReflectorSurvivesALateAnnouncement(t *testing.T) {
	w, again := linked(), Link{Tunnel: toB, MayEcho: true}
	again.Echo = [6]byte{}
	w.observe(throughTunnel, again)
	require.Equal(t, toB, w.set.Snapshot().Reflectors[toB.Echo])

	again.MayEcho = false
	w.observe(throughTunnel, again)
	require.Empty(t, w.set.Snapshot().Reflectors)
}

// After a restart, the routes can name a peer in the same update in which its link appears.
func TestAdoptedReflectorSurvivesALateAnnouncement(t *testing.T) {
	adopted := toB
	adopted.Peer = 0
	w := newWorld()
	w.set.Adopt([]Remnant{{Tunnel: adopted, Sends: true}}, w.now)
	w.observe(Route{})

	link := Link{Tunnel: toB, MayEcho: true}
	link.Echo = [6]byte{}
	w.names[toB.To] = nameB
	w.observe(throughTunnel, link)
	require.Equal(t, toB, w.set.Snapshot().Reflectors[toB.Echo])
}

func TestEvictedRelayEndsThePeersBehindIt(t *testing.T) {
	w := linked()
	w.observe(throughTunnel, Link{Tunnel: toB}, Link{Tunnel: Tunnel{Key: Key{toB.Endpoints, 3}, Peer: nameC, Via: nameB}})

	w.evicted = map[peer.Name]netip.Addr{nameB: {}}
	w.observe(Route{})
	require.Empty(t, w.set.Snapshot().Endpoints)
}

func TestRenew(t *testing.T) {
	exists := func(netip.Addr) bool { return true }
	w := linked()
	w.set.Heard(toB.Remote, w.now)
	require.Empty(t, w.set.Renew(exists, w.now), "it has a link")

	w.reflects = false
	w.observe(Route{})
	require.Empty(t, w.set.Renew(func(netip.Addr) bool { return false }, w.now))
	for range silenceLimit / (hold / 2) {
		require.Equal(t, []netip.Addr{toB.Remote}, w.set.Renew(exists, w.now))
		w.wait(hold / 2)
	}
	require.NotZero(t, w.status())

	require.Empty(t, w.set.Renew(exists, w.now), "it has fallen silent")
	require.Empty(t, w.set.heard)
}

func TestAdoption(t *testing.T) {
	reflector := toB
	reflector.Peer = 0
	behindB, onlyReceived := Key{Endpoints: toB.Endpoints, To: 3}, tunnelTo(4).Key

	w := newWorld()
	w.set.Adopt([]Remnant{
		{Tunnel: Tunnel{Key: toB.Key}}, {Tunnel: reflector, Sends: true}, {Tunnel: Tunnel{Key: toB.Key}},
		{Tunnel: Tunnel{Key: behindB}, Sends: true}, {Tunnel: Tunnel{Key: onlyReceived}},
	}, w.now)
	w.observe(Route{})

	entry, _ := w.set.Snapshot().Entry(nameB)
	require.Equal(t, paths.Up, entry.State, "its echo address identifies the peer")
	require.True(t, w.set.Snapshot().Tunnels[behindB].Entry.Relayed)
	require.True(t, w.set.Snapshot().Tunnels[onlyReceived].Replaced)

	w.names[toB.To] = nameB
	w.names[behindB.To] = nameC
	w.observe(throughTunnel, Link{Tunnel: toB})
	entry, _ = w.set.Snapshot().Entry(nameC)
	require.Equal(t, retained.Entry{State: paths.Late, Blind: true, Relayed: true, Via: nameB}, entry)
}

func TestAdoptedShortIDHasAnotherOwner(t *testing.T) {
	reflector := toB
	reflector.Peer = 0

	w := newWorld()
	w.set.Adopt([]Remnant{{Tunnel: reflector, Sends: true}}, w.now)
	w.names[toB.To] = nameC
	w.observe(Route{})

	require.True(t, w.status().Replaced)
	require.Zero(t, w.status().Peer)
}

// Whatever has happened, a set without links ends up empty and without a deadline.
func TestRandomHistories(t *testing.T) {
	routes := []Route{throughTunnel, {}, interim, throughRelay, newTunnel}
	for seed := range uint64(200) {
		random, w := rand.New(rand.NewPCG(seed, 0)), linked()
		for range 50 {
			var links []Link
			if random.IntN(2) == 0 {
				links = []Link{{Tunnel: toB, RTT: rtt, Silent: random.IntN(3) == 0}}
			}

			w.reflects = random.IntN(2) == 0
			evicted := peer.Name(1 + random.IntN(20))
			w.evicted = map[peer.Name]netip.Addr{evicted: {}}
			w.observe(routes[random.IntN(len(routes))], links...)
			w.wait(time.Duration(random.ExpFloat64() * float64(SettleTime)))

			require.True(t, w.due.IsZero() || w.due.After(w.now), "seed %d", seed)
			require.Equal(t, links != nil, w.status().Linked, "seed %d", seed)
			if links == nil && evicted == nameB {
				require.Empty(t, w.set.records, "seed %d", seed)
			}
		}

		w.observe(Route{})
		w.wait(hold)
		require.Empty(t, w.set.Snapshot().Tunnels, "seed %d", seed)
		require.Zero(t, w.due, "seed %d", seed)
	}
}

// BenchmarkObserve measures a change of the routes that affects one of 1,000 tunnels.
func BenchmarkObserve(b *testing.B) {
	w := linked()
	links := w.links
	for name := peer.Name(3); name <= 1001; name++ {
		key := Key{Endpoints: toB.Endpoints, To: peer.ShortID(name)}
		w.names[key.To] = name
		links = append(links, Link{Tunnel: Tunnel{Key: key, Peer: name, Via: nameB}})
	}

	for i := 0; b.Loop(); i++ {
		w.observe(throughTunnel, links[:len(links)-i%2]...)
	}
}

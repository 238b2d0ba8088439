package table

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// edges is an undirected graph. Each key has the lower name first.
type edges map[[2]peer.Name]bool

func edge(a, b peer.Name) [2]peer.Name { return [2]peer.Name{min(a, b), max(a, b)} }

// graphRoutes are the shortest paths in one peer's idea of the graph.
type graphRoutes struct {
	NoRoutes
	self peer.Name
	dist [][]int // by the names of two peers; -1 if there is no path
}

func newGraphRoutes(self peer.Name, size int, known edges) *graphRoutes {
	r := &graphRoutes{self: self, dist: make([][]int, size+1)}
	for from := range r.dist {
		dist := slices.Repeat([]int{-1}, size+1)
		dist[from] = 0
		for queue := []int{from}; len(queue) > 0; queue = queue[1:] {
			for to := range dist {
				if dist[to] < 0 && known[edge(peer.Name(queue[0]), peer.Name(to))] {
					dist[to], queue = dist[queue[0]]+1, append(queue, to)
				}
			}
		}
		r.dist[from] = dist
	}
	return r
}

func (r *graphRoutes) Distance(from, to peer.Name) (int, bool) {
	return r.dist[from][to], r.dist[from][to] >= 0
}

func (r *graphRoutes) Flood(peer.Name) (neighbours []peer.Name) {
	for n, d := range r.dist[r.self] {
		if d == 1 {
			neighbours = append(neighbours, peer.Name(n))
		}
	}
	return neighbours
}

func (r *graphRoutes) NextHop(dst peer.Name) (peer.Name, bool) {
	for _, n := range r.Flood(r.self) {
		if r.dist[n][dst] == r.dist[r.self][dst]-1 {
			return n, true
		}
	}
	return 0, false
}

// simulation is a mesh in which some links have failed. Each peer hears of each failure separately.
type simulation struct {
	size      int
	all, dead edges
	known     map[peer.Name]edges // the edges that each peer's routes still have
	noticed   map[peer.Name]edges // the peer's own links that it has found to be down
	snapshots map[peer.Name]*Snapshot
	naive     bool // every peer repairs frames, as plain RFC 5286 would
}

func newSimulation(size int, all, dead edges) *simulation {
	s := &simulation{
		size: size, all: all, dead: dead,
		known: map[peer.Name]edges{}, noticed: map[peer.Name]edges{}, snapshots: map[peer.Name]*Snapshot{},
	}
	for p := peer.Name(1); int(p) <= size; p++ {
		s.known[p], s.noticed[p] = maps.Clone(all), edges{}
		s.update(p)
	}
	return s
}

// connection returns the entries of a connection with one UDP link and a fallback link.
func connection(udp, tcp paths.State) *Connection {
	c := &Connection{Paths: []Path{{State: udp}, {Kind: paths.TCP, State: tcp, Cost: 1}}}
	c.Best = paths.Choose(c.Paths, 0).Best
	return c
}

// snapshot returns the tables of a peer whose links to its neighbours are in the given states.
func snapshot(self peer.Name, routes overlay.Routes, links map[peer.Name]paths.State) *Snapshot {
	in := inputs{Self: self, Routes: routes, connections: map[peer.Name]*Connection{}, sessions: map[peer.Name]Session{}}
	for name, state := range links {
		in.connections[name] = connection(state, paths.Held)
	}
	return newSnapshot(in)
}

func (s *simulation) update(p peer.Name) {
	links := map[peer.Name]paths.State{}
	for n := peer.Name(1); int(n) <= s.size; n++ {
		if s.noticed[p][edge(p, n)] {
			links[n] = paths.Down
		} else if s.all[edge(p, n)] {
			links[n] = paths.Up
		}
	}
	s.snapshots[p] = snapshot(p, newGraphRoutes(p, s.size, s.known[p]), links)
}

func (s *simulation) notice(p peer.Name, e [2]peer.Name) { s.noticed[p][e] = true; s.update(p) }
func (s *simulation) hear(p peer.Name, e [2]peer.Name)   { delete(s.known[p], e); s.update(p) }

// send follows a frame without a TTL. It counts the peers that deviate from their routes.
func (s *simulation) send(src, dst peer.Name) (arrived, looped bool, repairs int) {
	at := src
	for range 2 * s.size {
		from := src
		if s.naive {
			from = at
		}
		hop, ok := s.snapshots[at].NextHop(from, dst)
		if routed, has := s.snapshots[at].Routes.NextHop(dst); ok && has && hop != routed && hop != dst {
			repairs++
		}
		if !ok || s.dead[edge(at, hop)] || hop == src { // Inbound drops a peer's own frames
			return false, false, repairs
		}
		if at = hop; at == dst {
			return true, false, repairs
		}
	}
	return false, true, repairs
}

// randomFailure returns a random mesh in which a host, a link or three links have failed, and the steps
// by which its peers find out, in random order.
func randomFailure(seed uint64) (s *simulation, steps []func()) {
	r := rand.New(rand.NewPCG(seed, 0))
	size, density := 4+r.IntN(6), 0.25+0.75*r.Float64()
	all, dead := edges{}, edges{}
	var list [][2]peer.Name
	for a := peer.Name(2); int(a) <= size; a++ {
		for b := peer.Name(1); b < a; b++ {
			if b == a-1 || r.Float64() < density {
				all[edge(a, b)], list = true, append(list, edge(a, b))
			}
		}
	}
	r.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	if victim := peer.Name(1 + r.IntN(size)); seed%3 == 0 {
		list = slices.DeleteFunc(list, func(e [2]peer.Name) bool { return e[0] != victim && e[1] != victim })
	} else {
		list = list[:2*(seed%3)-1]
	}
	s = newSimulation(size, all, dead)
	for _, e := range list {
		dead[e] = true
		steps = append(steps, func() { s.notice(e[0], e) }, func() { s.notice(e[1], e) })
		for p := peer.Name(1); int(p) <= size; p++ {
			steps = append(steps, func() { s.hear(p, e) })
		}
	}
	r.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	return s, steps
}

func (s *simulation) eachPair(f func(src, dst peer.Name)) {
	for src := range s.snapshots {
		for dst := range s.snapshots {
			if src != dst {
				f(src, dst)
			}
		}
	}
}

// No frame loops when a host or a link fails, and no repaired frame loops at all. Three independent
// failures at once can make the routes themselves inconsistent enough for a transient loop; that
// happened in 3 of 5,000 such meshes.
func TestRepairFormsNoLoop(t *testing.T) {
	labtest.Heavy(t)
	naiveLoops := 0
	for seed := range uint64(600) {
		s, steps := randomFailure(seed)
		for _, step := range steps {
			step()
			s.eachPair(func(src, dst peer.Name) {
				s.naive = false
				_, looped, repairs := s.send(src, dst)
				if independent := seed%3 == 2; repairs > 1 || looped && (repairs > 0 || !independent) {
					t.Fatalf("seed %d, %d to %d: looped %t, %d repairs", seed, src, dst, looped, repairs)
				}
				s.naive = true
				if _, looped, _ := s.send(src, dst); looped {
					naiveLoops++
				}
			})
		}
		s.naive = false
		s.eachPair(func(src, dst peer.Name) {
			_, connected := s.snapshots[src].measured.Distance(src, dst)
			arrived, _, _ := s.send(src, dst)
			require.Equal(t, connected, arrived, "seed %d, %d to %d, after convergence", seed, src, dst)
		})
	}
	require.Greater(t, naiveLoops, 100, "without the two rules, the same failures do form loops")
}

func TestRepairNeedsNoAnnouncement(t *testing.T) {
	for name, c := range map[string]struct {
		all      edges
		dst, via peer.Name
	}{
		"neighbour of the destination": {edges{{1, 2}: true, {1, 3}: true, {2, 3}: true}, 2, 3},
		"second relay":                 {edges{{1, 2}: true, {1, 3}: true, {2, 4}: true, {3, 4}: true}, 4, 3},
		"second chain":                 {edges{{1, 2}: true, {1, 3}: true, {2, 4}: true, {3, 5}: true, {4, 6}: true, {5, 6}: true}, 6, 3},
	} {
		s := newSimulation(6, c.all, edges{{1, 2}: true})
		s.notice(1, edge(1, 2))
		hop, _ := s.snapshots[1].NextHop(1, c.dst)
		require.Equal(t, c.via, hop, name)
		arrived, _, _ := s.send(1, c.dst)
		require.True(t, arrived, name)
	}
}

func TestLinkThatIsDownIsTheLastResort(t *testing.T) {
	s := snapshot(1, newGraphRoutes(1, 4, edges{{1, 3}: true}), map[peer.Name]paths.State{2: paths.Down, 3: paths.Up})
	hop, ok := s.NextHop(1, 2)
	require.True(t, ok)
	require.EqualValues(t, 2, hop)
	require.ElementsMatch(t, []peer.Name{2, 3}, s.Flood(1))
	_, ok = s.NextHop(1, 4)
	require.False(t, ok)
}

// The source has heard that the link from 3 to 2 is back on UDP, but the routes of relay 3 still lead through 4,
// which is no farther from the source. The relay must not drop a frame that it can deliver itself.
func TestRelayDeliversInsteadOfDropping(t *testing.T) {
	routes := newGraphRoutes(3, 4, edges{{1, 3}: true, {1, 4}: true, {3, 4}: true, {2, 4}: true})
	for name, c := range map[string]*Connection{
		"UDP": connection(paths.Up, paths.Held), "TCP": connection(paths.Down, paths.Up), "stalled": connection(paths.Down, paths.Held),
		"untested": connection(paths.Untested, paths.Held),
	} {
		s := snapshot(3, routes, map[peer.Name]paths.State{1: paths.Up, 4: paths.Up})
		s.connections[2] = c
		hop, ok := s.NextHop(1, 2)
		require.Equal(t, name != "untested", ok, name)
		require.True(t, !ok || hop == 2, name)
	}
}

// A link that was the last resort while it was down must stay in use until the routes include it again.
func TestRecoveredLinkNeedsNoRoute(t *testing.T) {
	s := snapshot(1, newGraphRoutes(1, 3, edges{}), map[peer.Name]paths.State{2: paths.Up, 3: paths.Untested})
	hop, ok := s.NextHop(1, 2)
	require.True(t, ok)
	require.EqualValues(t, 2, hop)
	require.Equal(t, []peer.Name{2}, s.Flood(1))
	_, ok = s.NextHop(1, 3)
	require.False(t, ok)
}

// Peer 1 has a connection to peer 2, which it can also reach via peer 3.
func TestOrderOfPaths(t *testing.T) {
	const up, down, late, held = paths.Up, paths.Down, paths.Late, paths.Held
	for name, c := range map[string]struct {
		udp, tcp, relay    paths.State
		announced, session bool
		best, alternate    paths.Kind
		reason             paths.Reason
	}{
		"healthy":            {up, held, up, true, false, paths.Direct, paths.Relay, paths.Preferred},
		"just failed":        {down, held, up, true, false, paths.Relay, paths.Direct, paths.Unanswered},
		"relay beats TCP":    {down, up, up, false, false, paths.Relay, paths.TCP, paths.Unanswered},
		"relay is late":      {down, up, late, false, false, paths.TCP, paths.Relay, paths.Unanswered},
		"held down by peer":  {up, held, up, false, false, paths.Relay, paths.Direct, paths.Pending},
		"hole punched":       {paths.Untested, held, up, false, true, paths.Session, paths.Relay, paths.Preferred},
		"link beats session": {up, held, up, true, true, paths.Direct, paths.Session, paths.Preferred},
		"all down":           {down, held, down, false, false, paths.Relay, paths.Direct, paths.NothingWorks},
	} {
		s := snapshot(1, newGraphRoutes(1, 3, edges{{1, 2}: c.announced, {1, 3}: true, {2, 3}: true}), map[peer.Name]paths.State{3: c.relay})
		s.connections[2], s.sessions[2] = connection(c.udp, c.tcp), Session{Direct: c.session}
		got := s.Table(2)
		require.Equal(t, []any{c.best, c.alternate, c.reason}, []any{got.Best.Kind, got.Alternate.Kind, got.Reason}, name)
	}
}

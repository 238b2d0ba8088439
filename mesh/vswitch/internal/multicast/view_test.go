package multicast

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// tree is the routes of one peer in a network without circles, by its neighbours; peers are numbers from 1.
type tree struct {
	self   peer.Name
	edges  map[peer.Name][]peer.Name
	noteOf func() // if set, called by FloodHop
}

// randomTree joins n peers to one another at random.
func randomTree(r *rand.Rand, n int) map[peer.Name][]peer.Name {
	edges := map[peer.Name][]peer.Name{1: nil}
	for p := peer.Name(2); p <= peer.Name(n); p++ {
		q := peer.Name(1 + r.IntN(int(p)-1))
		edges[p], edges[q] = append(edges[p], q), append(edges[q], p)
	}
	return edges
}

// way returns the first step on the way from a to b.
func (r tree) way(a, b peer.Name) (hop peer.Name) {
	var find func(at, from peer.Name) bool
	find = func(at, from peer.Name) bool {
		return at == b || slices.ContainsFunc(r.edges[at], func(q peer.Name) bool { return q != from && find(q, at) })
	}
	for _, hop := range r.edges[a] {
		if find(hop, a) {
			return hop
		}
	}
	return 0
}

func (r tree) NextHop(dst peer.Name) (peer.Name, bool) {
	hop := r.way(r.self, dst)
	return hop, hop != 0 && dst != r.self
}

func (r tree) Flood(src peer.Name) (hops []peer.Name) {
	if r.edges[src] == nil {
		return nil
	}
	for _, hop := range r.edges[r.self] {
		if src == r.self || hop != r.way(r.self, src) {
			hops = append(hops, hop)
		}
	}
	return hops
}

func (r tree) FloodHop(src, dst peer.Name) (peer.Name, bool) {
	if r.noteOf != nil {
		r.noteOf()
	}
	hop := r.way(r.self, dst)
	if dst == r.self || !slices.Contains(r.Flood(src), hop) {
		return 0, false
	}
	return hop, true
}

func (r tree) Peers() (out []peer.Name) {
	for p := range r.edges {
		out = append(out, p)
	}
	return out
}

func (r tree) ShortID(peer.Name) (peer.ShortID, bool) { return 0, false }
func (r tree) Named(peer.ShortID) (peer.Name, bool)   { return 0, false }

const (
	here  peer.Name = 0x020000000001
	there peer.Name = 0x020000000002
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func groupNo(i int) overlay.MAC {
	return overlay.MAC{0x33, 0x33, 1, byte(i >> 16), byte(i >> 8), byte(i)}
}

// newSnooper returns the snooper of a peer in a tree. It knows the given memberships, its own included.
func newSnooper(self peer.Name, edges map[peer.Name][]peer.Name, said Memberships) *Snooper {
	s := New(table.NewSet(self, func() {}), func(overlay.MAC) {})
	s.tables.SetRoutes(tree{self: self, edges: edges})
	s.update(func(Memberships) Memberships { return said })
	return s
}

func newNetwork(edges map[peer.Name][]peer.Name, said Memberships) map[peer.Name]*Snooper {
	out := map[peer.Name]*Snooper{}
	for p := range edges {
		out[p] = newSnooper(p, edges, said)
	}
	return out
}

func (s *Snooper) listGroups() map[overlay.MAC][]peer.Name {
	list := map[overlay.MAC][]peer.Name{}
	s.Groups(func(group overlay.MAC, members []peer.Name) { list[group] = members })
	return list
}

// spread sends a frame to dst through a network and returns how often each peer got it, which is not the one it came from.
func spread(forwarders map[peer.Name]*Snooper, src peer.Name, dst overlay.MAC) map[peer.Name]int {
	got := map[peer.Name]int{}
	var carry func(hops []peer.Name)
	carry = func(hops []peer.Name) {
		for _, p := range hops {
			got[p]++
			carry(forwarders[p].Flood(src, dst))
		}
	}
	carry(forwarders[src].Flood(src, dst))
	return got
}

// TestGroupFramesReachMembers: in networks with members, other peers, and peers that announce nothing, frames reach all peers
// that may want them, once, and only those and the peers on the way.
func TestGroupFramesReachMembers(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	saved := 0
	for range 60 {
		edges := randomTree(r, 2+r.IntN(14))
		said, wants := Memberships{}, map[peer.Name]bool{}
		known := false
		for p := range edges {
			switch r.IntN(6) {
			case 0:
				wants[p] = true
			case 1:
				said[p], wants[p] = Announcement{All: true}, true
			case 2:
				said[p], wants[p], known = Announcement{Groups: []overlay.MAC{groupNo(1), groupNo(2)}}, true, true
			default:
				said[p] = Announcement{Groups: []overlay.MAC{groupNo(2)}}
			}
		}
		forwarders := newNetwork(edges, said)
		for src := range edges {
			got := spread(forwarders, src, groupNo(1))
			for p := range edges {
				on := 0 // 1 if p is on the way to a peer that wants it
				for q := range edges {
					if p != src && (wants[q] || !known) && (q == p || tree{edges: edges}.way(p, q) != tree{edges: edges}.way(p, src)) && q != src {
						on = 1
					}
				}
				require.Equal(t, on, got[p], "from %d to %d of %v, %v", src, p, edges, said)
			}
			saved += len(edges) - 1 - len(got)
			require.Len(t, spread(forwarders, src, groupNo(3)), len(edges)-1, "of a group that no peer has announced")
			require.Len(t, spread(forwarders, src, allNodes), len(edges)-1)
			require.Len(t, spread(forwarders, src, overlay.MAC{255, 255, 255, 255, 255, 255}), len(edges)-1)
			require.Len(t, spread(forwarders, src, overlay.MAC{2, 1}), len(edges)-1)
		}
	}
	require.Greater(t, saved, 500)
}

// TestMembersOutOfReach do not make a group known, and do not get frames.
func TestMembersOutOfReach(t *testing.T) {
	edges := map[peer.Name][]peer.Name{1: {2, 3}, 2: {1}, 3: {1}}
	said := Memberships{1: {}, 2: {}, 3: {}, 4: {Groups: []overlay.MAC{groupNo(1)}}}
	f := newNetwork(edges, said)[1]
	require.Equal(t, []peer.Name{2, 3}, f.Flood(1, groupNo(1)))
	require.Empty(t, f.listGroups())
	said = said.with(3, Announcement{Version: 1, Groups: []overlay.MAC{groupNo(1)}})
	f.SetMemberships(said)
	require.Equal(t, []peer.Name{3}, f.Flood(1, groupNo(1)))
	require.Equal(t, map[overlay.MAC][]peer.Name{groupNo(1): {3}}, f.listGroups())
	require.Empty(t, f.WantAll())
	require.Empty(t, newNetwork(edges, Memberships{1: {Groups: []overlay.MAC{groupNo(1)}}, 2: {}, 3: {}})[1].Flood(1, groupNo(1)))
	f.SetMemberships(nil)
	require.Equal(t, []peer.Name{2, 3}, f.Flood(1, groupNo(1)))
	require.Equal(t, []peer.Name{2, 3}, f.WantAll(), "no peer announces groups any more")
	f = newNetwork(edges, nil)[1]
	f.SetMemberships(Memberships{1: {Groups: []overlay.MAC{groupNo(1)}}, 2: {}, 3: {}})
	require.Equal(t, []peer.Name{2, 3}, f.Flood(1, groupNo(1)), "of ourselves we do not learn from others")
}

// TestFloodSetsAreKept: a set is computed once, and again when routes or memberships change; what is kept is bounded.
func TestFloodSetsAreKept(t *testing.T) {
	asked := 0
	edges := randomTree(rand.New(rand.NewPCG(7, 8)), 10)
	routes := tree{self: 1, edges: edges, noteOf: func() { asked++ }}
	said := Memberships{}
	for p := range edges {
		for i := range 400 {
			said[p] = Announcement{Groups: append(said[p].Groups, groupNo(i))}
		}
	}
	f := newSnooper(1, nil, nil)
	f.tables.SetRoutes(routes)
	f.SetMemberships(said)
	ask := func() int {
		asked = 0
		f.Flood(1, groupNo(1))
		f.Flood(1, groupNo(1))
		f.Flood(2, groupNo(1))
		f.Flood(2, groupNo(1))
		return asked
	}
	first := ask()
	require.NotZero(t, first)
	require.Zero(t, ask())
	f.tables.SetRoutes(routes)
	require.Equal(t, first, ask())
	f.SetMemberships(said)
	require.Zero(t, ask(), "they are the same")
	f.SetMemberships(said.with(2, Announcement{}))
	require.NotZero(t, ask())
	f.SetMemberships(said)
	require.Equal(t, first, ask())

	for i := range 400 {
		for p := range edges {
			f.Flood(p, groupNo(i))
			f.Flood(p+1000, groupNo(i)) // no such peer
			f.Flood(p, groupNo(1000+i)) // no group
		}
	}
	for k := range kept(f) {
		require.LessOrEqual(t, k.src, peer.Name(10))
		require.True(t, k.group == overlay.MAC{} || k.group[4] < 2)
	}
}

// kept returns what a forwarder keeps.
func kept(f *Snooper) map[floodKey][]peer.Name {
	out := map[floodKey][]peer.Name{}
	for i := range f.view().sets {
		if sets := f.view().sets[i].Load(); sets != nil {
			maps.Copy(out, *sets)
		}
	}
	return out
}

// TestFloodSetsAreBounded, however many groups there are.
func TestFloodSetsAreBounded(t *testing.T) {
	edges := map[peer.Name][]peer.Name{1: {2}, 2: {1}}
	f := newNetwork(edges, nil)[1]
	said := Memberships{2: {}}
	for i := range floodShards*maxFloodSets + 5000 {
		said[2] = Announcement{Groups: append(said[2].Groups, groupNo(i))}
	}
	f.SetMemberships(said)
	for _, g := range said[2].Groups {
		require.Equal(t, []peer.Name{2}, f.Flood(1, g))
		require.Equal(t, []peer.Name{2}, f.Flood(1, g))
	}
	require.LessOrEqual(t, len(kept(f)), floodShards*maxFloodSets)
	require.Greater(t, len(kept(f)), 1000)
}

// TestMembershipChangesAreReported: watchers are told of changes of memberships.
func TestMembershipChangesAreReported(t *testing.T) {
	f := newSnooper(1, nil, nil)
	var told []overlay.MAC
	f.changed = func(group overlay.MAC) { told = append(told, group) }
	tells := func(m Memberships, want ...overlay.MAC) {
		t.Helper()
		told = nil
		f.SetMemberships(m)
		require.ElementsMatch(t, want, told)
	}
	a, b := groupNo(1), groupNo(2)
	tells(Memberships{2: {Groups: []overlay.MAC{a}}}, overlay.MAC{})
	tells(Memberships{2: {Version: 1, Groups: []overlay.MAC{a}}})
	tells(Memberships{2: {Groups: []overlay.MAC{a, b}}}, b)
	tells(Memberships{2: {Groups: []overlay.MAC{b}}}, a)
	tells(Memberships{2: {Groups: []overlay.MAC{a}}}, a, b)
	tells(Memberships{2: {Groups: []overlay.MAC{a}, All: true}}, overlay.MAC{})
	tells(Memberships{2: {Groups: []overlay.MAC{a}, All: true}, 3: {}}, overlay.MAC{})
	tells(Memberships{3: {}}, overlay.MAC{})
	var many []overlay.MAC
	for i := range maxChanges + 1 {
		many = append(many, groupNo(i))
	}
	tells(Memberships{3: {Groups: many}}, overlay.MAC{})
	tells(Memberships{3: {Groups: many}})
	tells(Memberships{3: {Groups: many[1:]}}, many[0])
}

// TestViewConcurrency decides while routes and memberships change; the race detector does the rest.
func TestViewConcurrency(t *testing.T) {
	edges := randomTree(rand.New(rand.NewPCG(9, 10)), 8)
	f := newNetwork(edges, nil)[1]
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for i := range 500 {
				f.Flood(1, groupNo(i%8))
				f.Flood(peer.Name(1+i%8), groupNo(i%8))
				f.Snoop(epoch, linuxFrame("IGMPv2 join"), true)
			}
		})
	}
	wg.Go(func() {
		f.start(epoch, true)
		for i := range 200 {
			f.SetMemberships(Memberships{peer.Name(2 + i%7): {Version: uint64(i), Groups: []overlay.MAC{groupNo(i % 8)}}})
			f.tables.SetRoutes(tree{self: 1, edges: edges})
			f.tend(epoch)
			_ = f.listGroups()
		}
	})
	wg.Wait()
}

package topology

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// In random meshes with silent connections and Weave Net peers, no unicast loops. Without Weave Net,
// a unicast avoids the silent connections whenever that is possible, and a broadcast reaches each peer once.
func TestDetours(t *testing.T) {
	r, detoured := rand.New(rand.NewPCG(15, 16)), 0
	for round := range 400 {
		var names []peer.Name
		var edges []edge
		profiles, silent := map[peer.Name]*Profile{}, map[[2]peer.Name]bool{}
		for p, size := peer.Name(1), peer.Name(4+r.IntN(8)); p <= size; p++ {
			if round%2 == 0 || r.IntN(3) > 0 { // Weave Net has no profile
				profiles[p] = &Profile{}
			}
			for _, q := range names {
				if q != p-1 && r.IntN(4) > 0 {
					continue
				}
				edges = append(edges, edge{From: p, To: q, Address: "10.0.0.1:6783"}, edge{From: q, To: p, Address: "10.0.0.1:6783"})
				if profiles[p] != nil && r.IntN(4) == 0 {
					profiles[p].Silent = append(profiles[p].Silent, q)
					silent[[2]peer.Name{p, q}], silent[[2]peer.Name{q, p}] = true, true
				}
			}
			names = append(names, p)
		}
		graphs := map[peer.Name]*Graph{}
		for _, self := range names {
			topo := topologyOf(t, self, names, edges)
			for _, e := range topo.Entries() {
				if profiles[self] != nil && profiles[e.Name] != nil { // Weave Net ignores the lists
					topo.Put(&Entry{Name: e.Name, UID: e.UID, Conns: e.Conns, Details: profiles[e.Name].Encode()})
				}
			}
			graphs[self] = newGraph(topo, nil)
		}
		for _, src := range names {
			sound := graphs[src].searchWith(func(p, q number) bool { return !silent[[2]peer.Name{names[p], names[q]}] })
			for i, dst := range names {
				lost, hops := false, 0
				for at := src; at != dst; hops++ {
					next, ok := graphs[at].GossipHop(dst)
					require.True(t, ok)
					require.Less(t, hops, 2*len(names), "round %d: loop from %d to %d", round, src, dst)
					lost, at = lost || silent[[2]peer.Name{at, next}], next
				}
				if round%2 == 0 {
					require.Equal(t, sound.dist[i] < 0, lost, "round %d: from %d to %d", round, src, dst)
				}
				if hops > int(graphs[src].listed().dist[i]) {
					detoured++
				}
			}
			reached := []peer.Name{src}
			for i := 0; i < len(reached) && i <= len(names); i++ {
				reached = append(reached, graphs[reached[i]].BroadcastHops(src)...)
			}
			require.Equal(t, names, slices.Sorted(slices.Values(reached)), "round %d: broadcast from %d", round, src)
		}
	}
	require.Greater(t, detoured, 1000)
}

package mesh

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
)

// reportTime is how soon every peer must report a frozen peer, even if the first report goes wrong.
const reportTime = 2 * defaultFailureTimeout

// withoutDiscovery leaves the peers in a binary tree, in which peer i is a child of peer i/2.
func withoutDiscovery(_ int, c *Config) { c.NoDiscovery = true }

// A peer may announce a version just before it freezes. If the version is slow to reach the watchers,
// it looks like a refutation.
func TestLastVersionOfFrozenPeer(t *testing.T) {
	withWatchedMesh(t, 4, withoutDiscovery, func(m *watchedMesh) {
		start := time.Now()
		m.split(3)
		require.NoError(t, m.rs[3].SetMeta("last"))
		for !m.rs[1].topo.Own().Details.HasSuspects() {
			time.Sleep(100 * time.Millisecond)
		}
		late, _ := wire.AppendDelta(nil, []*topology.Entry{m.rs[3].topo.Own()}, nil)
		require.NoError(t, m.rs[2].view.Load().neighbours[name(1)].Out.Send(late))
		time.Sleep(time.Until(start.Add(reportTime)))
		for _, r := range m.rs[:3] {
			require.Len(t, r.Peers(), 3)
		}
	})
}

// Three peers freeze. The two watchers of the third peer are the other two.
func TestFrozenWithItsWatchers(t *testing.T) {
	// Peer 1 has the neighbours 2, 3 and 4, which reach peer 8 via peers 5, 6 and 7.
	links := map[int][]int{1: {2, 3, 4}, 2: {5}, 3: {6}, 4: {7}, 8: {5, 6, 7}}
	for survivor := 2; survivor <= 4; survivor++ { // one of them does not watch peer 1
		withWatchedMesh(t, 8, func(i int, c *Config) {
			c.NoDiscovery, c.Targets = true, nil
			for _, j := range links[i] {
				c.Targets = append(c.Targets, host(j).String())
			}
		}, func(m *watchedMesh) {
			for _, frozen := range slices.Delete([]int{1, 2, 3, 4}, survivor-1, survivor) {
				for other := 1; other <= 8; other++ {
					m.net.Cut(host(frozen), host(other))
				}
			}
			time.Sleep(reportTime)
			require.Len(t, m.rs[7].Peers(), 5)
		})
	}
}

// A peer misses the report, in a mesh that changes too often for digests to be compared.
func TestLostReportIsRepaired(t *testing.T) {
	labtest.Heavy(t)
	const peers, unlucky = topology.LargeMesh + 1, 30
	withWatchedMesh(t, peers, func(_ int, c *Config) { c.NoDiscovery, c.GossipInterval = true, time.Hour }, func(m *watchedMesh) {
		parent := m.rs[unlucky/2-1]
		link := parent.view.Load().neighbours[name(unlucky)].tree
		keepChanging := func(period time.Duration) {
			for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(time.Second) {
				require.NoError(t, m.rs[0].SetMeta(time.Now().String()))
			}
		}
		<-parent.loop.Do(func() { parent.tree.Remove(link) })
		m.split(peers - 1)
		keepChanging(3 * time.Second)
		require.True(t, parent.topo.Entry(name(peers/2)).Details.HasSuspects())
		<-parent.loop.Do(func() { parent.tree.Add(link, false) })
		keepChanging(reportTime - 3*time.Second)
		for i, r := range m.rs[:peers-1] {
			require.Equal(t, peers-1, len(r.Peers()), "live peers of peer %d", i+1)
		}
	})
}

package dial

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

func TestPacer(t *testing.T) {
	list := topology.ConnList(topology.AppendConn(nil, topology.Conn{Remote: 1}))
	topo := topology.New(&topology.Entry{Name: 1, UID: 1, Conns: list}, rand.IntN)
	update := func(peers int) {
		for i := range peers {
			topo.Put(&topology.Entry{Name: peer.Name(2 + i), UID: 1, Conns: list})
		}
	}
	var p pacer
	now := time.Now()
	f := flux{resizedAt: now, sparse: true}
	expect := func(want int, why string) time.Time {
		t.Helper()
		allowed, again := p.allow(4, topo, f, now)
		require.Equal(t, want, allowed, why)
		require.Equal(t, want < 4, again.After(now), why)
		return again
	}

	update(320)
	now = expect(0, "many entries have just arrived")
	expect(4, "the topology is calm")
	update(8)
	expect(4, "a few updates are normal")

	topo.Put(&topology.Entry{Name: 999})
	f.resizedAt = now
	expect(0, "an entry is missing")
	now, f.resizedAt = now.Add(maxHold), now.Add(maxHold)
	expect(1, "peers keep arriving")
	now = expect(0, "one connection at a time")
	expect(4, "the entry is missing for good")

	f.sparse = false
	update(320)
	expect(4, "a full mesh needs all connections anyway")
}

func TestPacerWaitsWhileEntriesSpread(t *testing.T) {
	list := topology.ConnList(topology.AppendConn(nil, topology.Conn{Remote: 1}))
	topo := topology.New(&topology.Entry{Name: 1, UID: 1, Conns: list}, rand.IntN)
	var p pacer
	now := time.Now()
	const step, steps = 4 * time.Second, 6
	for range steps {
		now = now.Add(step)
		for range 300 {
			topo.Put(&topology.Entry{Name: peer.Name(topo.Size() + 1), UID: 1, Conns: list})
		}
		topo.NoteGrowth(now)
		allowed, _ := p.allow(4, topo, flux{resizedAt: now, sparse: true}, now)
		require.Zero(t, allowed)
	}
	f := flux{resizedAt: now, sparse: true}
	allowed, again := p.allow(4, topo, f, now)
	require.Zero(t, allowed)
	require.Equal(t, (steps-1)*step, again.Sub(now), "as long as the growth took")
	allowed, _ = p.allow(4, topo, f, again)
	require.Equal(t, 4, allowed)
}

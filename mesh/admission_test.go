package mesh

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// invented are entries of peers that do not exist.
func invented(from, count int) (entries []*topology.Entry) {
	for i := range count {
		entries = append(entries, &topology.Entry{Name: 1<<32 + peer.Name(from+i), UID: 1})
	}
	return entries
}

// TestJoinWithForgedPeers: one peer invents as many peers as the others accept. Further peers can still join anywhere, and no
// connection ends.
func TestJoinWithForgedPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		one, two := victims(t, n)
		c := joinDelta(t, n, name(9))
		list := topology.AppendConn(nil, topology.Conn{Remote: name(1)})
		for _, e := range invented(0, topology.MaxPeers-1) {
			list = topology.AppendConn(list, topology.Conn{Remote: e.Name})
		}
		c.tell(t, &topology.Entry{Name: name(9), UID: peer.UID(name(9)) + 77, Version: 50, Conns: topology.ConnList(list)})
		time.Sleep(time.Minute)
		require.Greater(t, len(two.Members()), topology.OpenPeers/2)
		rs := []*running{one, two, start(t, inMemory(n, 3, 1))}
		time.Sleep(time.Minute)
		rs = append(rs, start(t, inMemory(n, 4, 2)))
		time.Sleep(2 * time.Minute)
		for _, r := range rs {
			require.Empty(t, ended(r))
			for i := range rs {
				m, ok := r.Member(name(i + 1))
				require.True(t, ok && m.UID != 0, "%s of %d", r.Self().Name, i+1)
			}
		}
		_ = c.Close()
		time.Sleep(2 * time.Minute)
		require.True(t, knows(4, rs...)())
		for _, r := range rs {
			r.stop()
		}
	})
}

// TestForgedVersions: a peer supersedes what another one has forged about it, for this run or an earlier one. A version that
// it could not supersede is refused.
func TestForgedVersions(t *testing.T) {
	for _, lie := range []*topology.Entry{
		{UID: 12345, Version: 1<<64 - 1}, {UID: 12345, Version: topology.MaxVersion}, {UID: 12345, Version: 1 << 40},
		{UID: uidOf(2), Version: 1 << 40},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			one := start(t, inMemory(n, 1))
			c := inMemory(n, 2, 1)
			c.UID = uidOf(2)
			two := start(t, c)
			time.Sleep(10 * time.Second)
			liar := joinDelta(t, n, name(9))
			liar.tell(t, &topology.Entry{Name: name(2), UID: lie.UID, Version: lie.Version, Conns: topology.ConnList(topology.AppendConn(nil, topology.Conn{Remote: name(1)}))})
			time.Sleep(5 * time.Second)
			_ = liar.Close()
			time.Sleep(time.Minute)
			three := start(t, inMemory(n, 3, 2))
			time.Sleep(time.Minute)
			for _, r := range []*running{one, two, three} {
				e := r.view.Load().graph.Entry(name(2))
				require.Equal(t, uidOf(2), e.UID)
				require.Equal(t, 2, e.Conns.Len(), "%s of %x", r.Self().Name, lie.Version)
			}
			for _, r := range []*running{one, two, three} {
				r.stop()
			}
		})
	}
}

func uidOf(i int) peer.UID { return peer.UID(1000 + i) }

// TestWantsAreBounded: a peer that requests missing entries, and reads nothing, does not fill its queue.
func TestWantsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		one, two := victims(t, n)
		c := joinAs(t, n, wire.Features{Name: name(9), ConnID: 1, Delta: true}) // it reads nothing
		for range 30_000 {
			c.send(t, append([]byte{wire.TagDelta, wire.DeltaPing}, make([]byte, wire.MaxPing)...))
		}
		for k := range 10 {
			names := []peer.Name{name(1), name(2)}
			for _, e := range invented(k*topology.MaxPeers, topology.MaxPeers-2) {
				names = append(names, e.Name)
			}
			c.send(t, wire.WantMessage(names))
		}
		synctest.Wait()
		require.LessOrEqual(t, one.view.Load().neighbours[name(9)].Out.Stats().Entries, 3)
		_ = c.Close()
		time.Sleep(5 * time.Second)
		requireUnharmed(t, one, two)
		one.stop()
		two.stop()
	})
}

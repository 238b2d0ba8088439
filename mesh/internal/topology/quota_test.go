package topology

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// TestAdmissionPerNeighbour: one neighbour may report many peers, but not so many that there is no room for those of others,
// neither by entries nor by lists. Peers that connect to us always have room.
func TestAdmissionPerNeighbour(t *testing.T) {
	for _, listed := range []bool{false, true} {
		topo := New(&Entry{Name: 1, UID: 1}, rand.IntN)
		topo.Hold(2)
		topo.Hold(3)
		update := invented(0, MaxPeers)
		if listed {
			var list []byte
			for _, e := range update[1:] {
				list = AppendConn(list, Conn{Remote: e.Name})
			}
			update = []*Entry{{Name: 2, UID: 1, Conns: ConnList(list)}}
		}
		topo.Merge(update, 2)
		if listed {
			require.Len(t, topo.entries, OpenPeers)
		}
		topo.Merge(invented(MaxPeers, MaxPeers), 2)
		require.Len(t, topo.entries, OpenPeers+peersPerNeighbour)
		topo.Merge([]*Entry{{Name: 99, UID: 1}}, 2)
		require.Nil(t, topo.Entry(99), "heard from the same one")
		topo.Merge([]*Entry{{Name: 99, UID: 1}}, 3)
		require.NotNil(t, topo.Entry(99), "heard from another")

		topo.Merge(slices.Clone(topo.entries), 3) // now two tell of these
		topo.Merge([]*Entry{{Name: 98, UID: 1}}, 2)
		require.NotNil(t, topo.Entry(98))
		for i := range 20 {
			topo.Merge(invented(i*peersPerNeighbour, peersPerNeighbour), peer.Name(100+i))
		}
		require.Len(t, topo.entries, MaxPeers-reservedPeers)
		topo.Release(2)
		topo.Collect(newGraph(topo, nil))
		require.Len(t, topo.entries, 1)
		require.Empty(t, topo.quota.soleReporter)
		require.Empty(t, topo.quota.count)
		requireDigest(t, topo)
	}
	topo := New(&Entry{Name: 1, UID: 1}, rand.IntN)
	topo.Hold(2)
	topo.Merge(invented(0, MaxPeers), 2)
	require.Len(t, topo.entries, MaxPeers-reservedPeers, "the only neighbour may fill all but the reserve")
}

// TestConnectionListsAreBounded: long lists are bounded together, and short ones find room beside them.
func TestConnectionListsAreBounded(t *testing.T) {
	topo := New(&Entry{Name: 1, UID: 1}, rand.IntN)
	text := make([]byte, MaxAddrText)
	var list []byte
	for i := range MaxPeers {
		list = AppendConn(list, Conn{Remote: peer.Name(i + 1), Address: Address{raw: string(text)}})
	}
	require.NoError(t, ConnList(list).Check())
	for i := range 50 {
		topo.Merge([]*Entry{{Name: 1<<32 + peer.Name(i), UID: 1, Version: 1, Conns: ConnList(list)}}, 2)
		topo.Merge([]*Entry{{Name: 1<<33 + peer.Name(i), UID: 1, Version: 1, Conns: ConnList(list[:shortList/263*263])}}, 2)
		require.NotNil(t, topo.Entry(1<<33+peer.Name(i)))
	}
	require.LessOrEqual(t, topo.listBytes, maxListBytes)
	require.Greater(t, topo.listBytes, maxListBytes/2)
	topo.Collect(newGraph(topo, nil))
	require.Zero(t, topo.listBytes)
}

// invented are entries of peers that do not exist.
func invented(from, count int) (entries []*Entry) {
	for i := range count {
		entries = append(entries, &Entry{Name: 1<<32 + peer.Name(from+i), UID: 1})
	}
	return entries
}

package sendq

import (
	"context"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// TestTopologyInPieces: a writer gets a bounded number of entries at a time, and all of them in the end.
func TestTopologyInPieces(t *testing.T) {
	var o Outbox
	var names, got []peer.Name
	for i := range 2*maxEntries + 5 {
		names = append(names, peer.Name(i+1))
	}
	o.AddTopology(topology.Whole(names))
	require.True(t, o.FlushTopology())
	for {
		w, ok := o.Next()
		if !ok {
			break
		}
		require.LessOrEqual(t, len(w.Topology), maxEntries)
		for _, c := range w.Topology {
			got = append(got, c.Name)
		}
	}
	slices.Sort(got)
	require.Equal(t, names, got)
	require.Zero(t, o.Stats())
}

// TestTopologyKeepsFirstBase checks that changes to one entry merge into a change that covers all of them.
func TestTopologyKeepsFirstBase(t *testing.T) {
	var o Outbox
	o.AddTopology([]topology.Change{{Name: 1, Base: "first"}, {Name: 2, Base: "first"}, {Name: 3}})
	o.AddTopology([]topology.Change{{Name: 1, Base: "second"}, {Name: 2}, {Name: 3, Base: "second"}})
	o.FlushTopology()
	w, _ := o.Next()
	require.ElementsMatch(t, []topology.Change{{Name: 1, Base: "first"}, {Name: 2}, {Name: 3}}, w.Topology)
}

// TestUnicastWaits: a unicast waits for room as long as its context allows.
func TestUnicastWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o Outbox
		require.NoError(t, o.Send(make([]byte, MaxUrgent)))
		require.ErrorIs(t, o.Send([]byte{1}), reason.ErrQueueFull)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, o.SendWait(ctx, []byte{1}), context.DeadlineExceeded)
		got := make(chan error)
		go func() { got <- o.SendWait(t.Context(), []byte{1}) }()
		synctest.Wait()
		_, ok := o.Next()
		require.True(t, ok)
		require.NoError(t, <-got)
		o.Close()
		require.ErrorIs(t, o.Send([]byte{1}), reason.ErrClosing)
	})
}

// TestOutboxKeepsNothing: an idle link does not hold the data that it has sent, such as the full state of a channel.
func TestOutboxKeepsNothing(t *testing.T) {
	var o Outbox
	sent := func() weak.Pointer[Lane] {
		l := &Lane{}
		o.pushData([][]byte{make([]byte, 1<<20)}, func() { l.busy.Store(true) })
		w, ok := o.Next()
		require.True(t, ok)
		w.Done()
		require.True(t, l.busy.Load())
		return weak.Make(l)
	}()
	runtime.GC()
	require.Nil(t, sent.Value())
	runtime.KeepAlive(&o)
}

// TestQueuedTopologyIsBounded queues more names than a topology can hold.
func TestQueuedTopologyIsBounded(t *testing.T) {
	var o Outbox
	for k := range 10 {
		var names []peer.Name
		for i := range topology.MaxPeers / 4 {
			names = append(names, peer.Name(1+k*topology.MaxPeers/4+i))
		}
		o.AddTopology(topology.Whole(names))
	}
	require.LessOrEqual(t, len(o.topo), topology.MaxPeers)
	require.True(t, o.topoAll)
}

// TestBulkYields checks that a full queue of stream frames neither delays nor displaces other messages.
func TestBulkYields(t *testing.T) {
	var o Outbox
	for o.Stats().Dropped == 0 {
		o.SendBulk(make([]byte, 32<<10))
	}
	w, _ := o.Next()
	require.Len(t, w.Messages, 1)

	require.NoError(t, o.Send([]byte("urgent")))
	o.pushData([][]byte{[]byte("gossip")}, nil)
	o.Relay([]byte("relayed"))
	for _, want := range []string{"urgent", "gossip", "relayed"} {
		w, _ := o.Next()
		require.Equal(t, [][]byte{[]byte(want)}, w.Messages)
	}
}

package network

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

var someNetwork = Network{ID: "0123456789ab", Name: "shop", Subnet: netip.MustParsePrefix("10.32.9.0/24")}

// saveFunc is an empty store that passes all writes to a function.
type saveFunc func([]byte) error

func (saveFunc) Load(record.Key) ([]byte, error)        { return nil, nil }
func (f saveFunc) Save(_ record.Key, data []byte) error { return f(data) }

func newTestStore(save saveFunc) *store {
	return &store{index: newServiceIndex(), records: save, log: slog.New(slog.DiscardHandler), wake: make(chan struct{}, 1), next: newWrite()}
}

func TestCloseStoresLastChanges(t *testing.T) {
	saved := false
	s := newTestStore(func([]byte) error {
		saved = true
		return nil
	})
	s.update(func(*state) bool { return true })

	s.close()
	require.True(t, saved)
}

// A removal that is forgotten lets a returning host bring its network back.
func TestFullDiskLosesNoRemoval(t *testing.T) {
	s := newTestStore(func(data []byte) error {
		require.NotEmpty(t, data, "the archive was deleted before the state was stored")
		return syscall.ENOSPC
	})
	s.archived = 1

	for i := range 2 * keepRecent {
		s.state.Removed.recent = append(s.state.Removed.recent, fmt.Sprintf("%012x", i))
	}
	s.archive()
	require.Len(t, s.state.Removed.recent, 2*keepRecent)

	s.update(func(st *state) bool {
		st.Removed.obsolete = true
		return true
	})
	_, err := s.save()
	require.ErrorIs(t, err, syscall.ENOSPC)
}

func TestInterruptedDeletionOfArchiveLeavesNoGap(t *testing.T) {
	writes := 0
	s := newTestStore(func([]byte) error {
		writes++
		if writes == 2 {
			return syscall.EIO
		}
		return nil
	})
	s.archived = 3

	require.ErrorIs(t, s.deleteArchive(), syscall.EIO)
	require.Equal(t, 2, s.archived)
	require.NoError(t, s.deleteArchive())
	require.Zero(t, s.archived)
}

// A pausingBus stands for a process that is frozen when it next lists the peers.
type pausingBus struct {
	gossip.Bus
	pause atomic.Int64
}

func (b *pausingBus) Members() []gossip.Member {
	time.Sleep(time.Duration(b.pause.Swap(0)))
	return b.Bus.Members()
}

// A loneRegistry is peer 2, which cannot reach any other peer. Only its allocator, its store and its
// calls are running, so nothing else repeats a step that a request has left out.
type loneRegistry struct {
	*Registry

	bus       *pausingBus
	addresses ipam.MemStore
	saved     atomic.Int32 // the number of completed writes
}

func startLone(t *testing.T, seeds ...peer.Name) *loneRegistry {
	bus := gossiptest.New(gossiptest.Config{})
	node := bus.Node(gossip.Member{Name: 2, UID: 2})
	r := &loneRegistry{bus: &pausingBus{Bus: node}}
	allocator, err := ipam.New(ipam.Config{
		Bus: node, Universe: netip.MustParsePrefix("10.32.0.0/16"), Bootstrap: ipam.Seed(seeds...), Store: &r.addresses,
	})
	require.NoError(t, err)

	slowDisk := func([]byte) error {
		time.Sleep(100 * time.Millisecond)
		r.saved.Add(1)
		return nil
	}
	r.Registry, err = New(Config{Bus: r.bus, IPAM: allocator, Store: saveFunc(slowDisk)})
	require.NoError(t, err)

	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{bus.Run, allocator.Run, r.cluster.calls.Run} {
		running.Go(func() { _ = run(t.Context()) })
	}
	running.Go(func() { r.store.run(t.Context()) })
	t.Cleanup(running.Wait)

	node.Start()
	time.Sleep(time.Minute)
	return r
}

func TestLearnedNetworkIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startLone(t, 2)
		r.catalog.learn(news{created: []entry{{Network: someNetwork}}})

		time.Sleep(time.Second)
		require.EqualValues(t, 1, r.saved.Load())
	})
}

// If no other peer confirms a change, only the disk lets it survive a crash.
func TestUnconfirmedChangeWaitsForDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startLone(t, 2)
		r.store.update(func(*state) bool { return true })

		require.NoError(t, r.creator.secure(t.Context(), change{Removed: someNetwork.ID}))
		require.EqualValues(t, 1, r.saved.Load())
	})
}

func TestProbeCoversDiskOfAllocator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startLone(t, 2)
		require.NoError(t, r.creator.probeDisk(t.Context()))

		r.addresses.Fail(syscall.ENOSPC)
		_, err := r.creator.ipam.Allocate(t.Context(), "web", netip.Prefix{})
		require.Error(t, err)
		require.ErrorContains(t, r.creator.probeDisk(t.Context()), syscall.ENOSPC.Error())
	})
}

func TestFrozenCoordinatorCreatesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startLone(t, 2)
		r.bus.pause.Store(int64(holdLife))

		require.ErrorIs(t, r.creator.holdAndRecord(t.Context(), hold{Network: someNetwork}), errFrozen)
		require.Empty(t, r.catalog.entryOf(someNetwork.ID).ID)
	})
}

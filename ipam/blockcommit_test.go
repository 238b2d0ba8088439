package ipam_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
)

// A steppedStore lets a test decide when and how each commit ends.
type steppedStore struct {
	recordingStore
	results chan error // nil lets all commits succeed at once
}

func (s *steppedStore) Commit(c ipam.Change) error {
	if s.results != nil {
		if err := <-s.results; err != nil {
			return err
		}
	}
	return s.recordingStore.Commit(c)
}

// finish ends the commit in progress, and waits until all callers have reacted.
func (s *steppedStore) finish(err error) {
	s.results <- err
	synctest.Wait()
}

// newSteppedBlocks returns an allocator, and a function that starts an allocation and returns a channel for its
// address. The address is zero if the store has failed.
func newSteppedBlocks(t *testing.T) (*ipam.BlockAllocator, *steppedStore, func(owner string) chan netip.Prefix) {
	store := new(steppedStore)
	a, err := newReusingBlocks(1, store, 0)
	require.NoError(t, err)
	store.changes = nil
	store.results = make(chan error)

	return a, store, func(owner string) chan netip.Prefix {
		result := make(chan netip.Prefix, 1)
		go func() {
			p, err := a.Allocate(t.Context(), owner, netip.Prefix{})
			assert.Equal(t, !p.IsValid(), errors.Is(err, ipam.ErrStore), "%v: %v", p, err)
			result <- p
		}()
		synctest.Wait()
		return result
	}
}

func TestBlockCallersShareACommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, store, allocate := newSteppedBlocks(t)
		first := allocate("first")
		var others []chan netip.Prefix
		for i := range 63 {
			others = append(others, allocate(fmt.Sprint(i)))
		}
		require.Empty(t, first)

		store.finish(nil)
		seen := map[netip.Prefix]bool{<-first: true}
		require.Len(t, a.Owners(), 1)
		for _, result := range others {
			require.Empty(t, result, "the address is not on disk yet")
		}

		store.finish(nil)
		for _, result := range others {
			seen[<-result] = true
		}
		require.Len(t, seen, 64)
		require.Len(t, store.changes, 2)
	})
}

func TestFailedBlockCommitHandsOutNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, store, allocate := newSteppedBlocks(t)
		kept := allocate("kept")
		web, db := allocate("web"), allocate("db")
		store.finish(nil)

		// A second call for an owner must not return the address that is still being stored.
		webAgain, later := allocate("web"), allocate("later")
		require.Empty(t, webAgain)

		store.finish(errors.New("disk full"))
		require.Zero(t, <-web)
		require.Zero(t, <-db)
		require.Equal(t, []ipam.Owned{{Owner: "kept", Addrs: []netip.Prefix{<-kept}}}, a.Owners())

		store.results <- nil // the repeated call joins this commit or the next
		close(store.results)
		require.Equal(t, "fd00:1::200:0:1:4/64", (<-later).String())
		require.Equal(t, "fd00:1::200:0:1:2/64", (<-webAgain).String(), "the reservation has ended")
	})
}

func TestBlockAddressIsFreeOnlyAfterItsCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, store, allocate := newSteppedBlocks(t)
		web := allocate("web")
		store.finish(nil)
		p := <-web

		freed, claimed := make(chan error, 1), make(chan error, 1)
		go func() { freed <- a.FreeAll(t.Context(), "web") }()
		synctest.Wait()
		go func() { claimed <- a.Claim(t.Context(), "db", p) }()
		other := allocate("other")

		store.finish(errors.New("disk full"))
		require.ErrorIs(t, <-freed, ipam.ErrStore)
		require.ErrorIs(t, <-claimed, ipam.ErrConflict)

		store.finish(nil)
		require.NotEqual(t, p, <-other)
	})
}

// Many callers compete for a few owners and addresses, while a fifth of the commits fail.
func TestBlockAllocatorAgreesWithItsStore(t *testing.T) {
	for seed := range uint64(10) {
		store := &hookedStore{during: func() {}}
		a, err := newReusingBlocks(1, store, reuseAfter)
		require.NoError(t, err)

		disk := rand.New(rand.NewPCG(seed, 0))
		store.during = func() {
			runtime.Gosched()
			store.Fail(nil)
			if disk.IntN(5) == 0 {
				store.Fail(errors.New("disk full"))
			}
		}

		var callers sync.WaitGroup
		for caller := range uint64(16) {
			callers.Go(func() {
				r := rand.New(rand.NewPCG(seed, caller+1))
				for range 100 {
					owner := fmt.Sprint(r.IntN(8))
					p := netip.MustParsePrefix(fmt.Sprintf("fd00:1::200:0:1:%x/64", 1+r.IntN(12)))

					// Any call may fail. Only the outcome counts.
					switch r.IntN(4) {
					case 0:
						_, _ = a.Allocate(t.Context(), owner, netip.Prefix{})
					case 1:
						_ = a.Claim(t.Context(), owner, p)
					case 2:
						_ = a.Free(t.Context(), owner, p.Addr())
					case 3:
						_ = a.FreeAll(t.Context(), owner)
					}
				}
			})
		}
		callers.Wait()

		var all []netip.Prefix
		for _, o := range a.Owners() {
			all = append(all, o.Addrs...)
		}
		slices.SortFunc(all, netip.Prefix.Compare)
		require.Len(t, slices.Compact(slices.Clone(all)), len(all), "seed %d", seed)

		restarted, err := newReusingBlocks(1, store, reuseAfter)
		require.NoError(t, err)
		require.Equal(t, a.Owners(), restarted.Owners(), "seed %d", seed)
	}
}

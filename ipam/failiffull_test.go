package ipam_test

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

var failIfFull = ipam.Preference{FailIfFull: true}

// requireFull checks that a call fails by itself, and not because its context has ended.
func requireFull(t *testing.T, ctx context.Context, a *ipam.Allocator) error {
	t.Helper()
	_, err := a.AllocatePreferred(ctx, "late", netip.Prefix{}, failIfFull)
	require.ErrorIs(t, err, ipam.ErrExhausted)
	require.NoError(t, ctx.Err())
	return err
}

func TestFailIfFullOnOneHost(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		h.allocate(0, "10.9.0.0/30", "db", "web")
		h.run(0, "10.9.0.0/30", func(a *ipam.Allocator) {
			err := requireFull(t, atOnce(t), a)
			require.EqualError(t, err, "ipam: allocate in 10.9.0.0/30 for late: no free address in the subnet")

			_, err = a.AllocatePreferred(t.Context(), "db", netip.Prefix{}, failIfFull)
			require.NoError(t, err, "the owner has an address")

			waited := make(chan error)
			go func() {
				_, err := a.Allocate(t.Context(), "patient", netip.Prefix{})
				waited <- err
			}()
			synctest.Wait()
			_ = requireFull(t, atOnce(t), a)

			require.NoError(t, a.FreeAll(t.Context(), "web"))
			require.NoError(t, <-waited)
		})
	})
}

func TestFailIfFullAsksThePeers(t *testing.T) {
	inWorld(t, "10.32.0.0/27", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, seed(1, 2, 3))
		b := w.start(2, seed(1, 2, 3))
		w.start(3, seed(1, 2, 3))
		w.pass(time.Minute)

		w.allocate(b, "db")
		for _, owner := range numbered("web", 29) {
			_, err := a.AllocatePreferred(w.within(time.Second), owner, netip.Prefix{}, failIfFull)
			require.NoError(t, err, owner)
		}
		_ = requireFull(t, w.within(time.Second), a.Allocator)
		require.Len(t, a.Status().Exhausted, 1)

		// The peer reports the freed address only later.
		require.NoError(t, b.FreeAll(t.Context(), "db"))
		_, err := a.AllocatePreferred(w.within(time.Second), "late", netip.Prefix{}, failIfFull)
		require.NoError(t, err)
	})
}

func TestFailIfFullNamesAbsentPeer(t *testing.T) {
	inWorld(t, "10.32.0.0/29", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, seed(1, 2))
		w.start(2, seed(1, 2))
		w.pass(time.Minute)
		w.kill(name(2))
		w.pass(time.Minute)

		for _, owner := range numbered("web", 3) {
			w.allocate(a, owner)
		}
		require.ErrorContains(t, requireFull(t, atOnce(t), a.Allocator), "host2) has free addresses but is unreachable")
	})
}

func TestFailIfFullWaitsForEviction(t *testing.T) {
	onHost(t, func(t *testing.T, h *host) {
		old := h.allocate(0, "10.9.0.0/30", "db", "old")[1]
		h.run(0, "10.9.0.0/30", func(a *ipam.Allocator) {
			a.OnFull(func(ctx context.Context, _ netip.Prefix, _ int) []netip.Addr {
				if a.FreeAll(ctx, "old") != nil {
					return nil
				}
				return []netip.Addr{old.Addrs[0].Addr()}
			})

			got, err := a.AllocatePreferred(atOnce(t), "web", netip.Prefix{}, failIfFull)
			require.NoError(t, err)
			require.Equal(t, old.Addrs[0], got)
			_ = requireFull(t, atOnce(t), a)
		})
	})
}

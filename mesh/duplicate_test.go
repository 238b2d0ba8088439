package mesh

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/identity"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
)

// copyOf configures a peer at host(i) that has the name of peer original.
func copyOf(n *meshtest.Network, original, i int, targets ...int) Config {
	c := inMemory(n, i, targets...)
	c.Name, c.Nickname = name(original), "copy"
	return c
}

// line starts peers 1 to count, each connected only to its predecessor and successor.
func line(t *testing.T, n *meshtest.Network, count int, change func(i int, c *Config)) (rs []*running) {
	for i := 1; i <= count; i++ {
		c := inMemory(n, i, max(1, i-1))
		c.NoDiscovery, c.Nickname = true, fmt.Sprint("host", i)
		if change != nil {
			change(i, &c)
		}
		rs = append(rs, start(t, c))
		synctest.Wait()
	}
	time.Sleep(10 * time.Second)
	require.True(t, knows(count, rs...)())
	return rs
}

func requireMember(t *testing.T, want *running, rs ...*running) {
	t.Helper()
	for _, r := range rs {
		m, _ := r.Member(want.Self().Name)
		require.Equal(t, want.Self(), m, "at %s", r.Self().Name)
	}
}

// TestCopyIsRefused connects a copy of peer 1 to the original, to its neighbour, and to a distant peer.
func TestCopyIsRefused(t *testing.T) {
	for _, target := range []int{1, 2, 4} {
		t.Run(fmt.Sprint("via ", target), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(time.Millisecond)
				rs := line(t, n, 4, func(i int, c *Config) { c.NoDeltas = i == 3 }) // the probe crosses an old relay
				before := rs[0].Status().Connections[0].Since
				c := copyOf(n, 1, 9, target)
				clone := start(t, c, func(r *Router) { r.names.started = 1 }) // its clock is decades behind

				var dup *DuplicateError
				require.ErrorAs(t, clone.WaitPeers(within(t, 100*time.Millisecond), 1), &dup)
				require.Same(t, dup, clone.WaitDuplicate(t.Context()))
				require.ErrorIs(t, dup, ErrNameTaken)
				require.EqualError(t, dup, `peer name is taken: 0a:00:00:00:00:01 is already used by "host1" at 10.0.0.1:6783, `+
					`so "copy" at 10.0.0.9:6783 needs a different name`)

				time.Sleep(time.Minute)
				for _, r := range append(rs, clone) {
					conflicts := r.Status().Conflicts
					require.Len(t, conflicts, 1, "at %s", r.Self().Nickname)
					require.Equal(t, PeerInstance{rs[0].Self().UID, "host1", "10.0.0.1:6783"}, conflicts[0].Original)
					require.Equal(t, PeerInstance{clone.Self().UID, "copy", "10.0.0.9:6783"}, conflicts[0].Duplicate)
				}
				requireMember(t, rs[0], rs...)
				require.Equal(t, before, rs[0].Status().Connections[0].Since)
				require.Empty(t, clone.Status().Connections)
				require.Equal(t, []string{dup.Error()}, clone.Status().Problems)

				require.ErrorIs(t, rs[0].WaitDuplicate(within(t, identity.Retention)), context.DeadlineExceeded)
				require.Empty(t, rs[0].Status().Conflicts)
				require.Len(t, clone.Status().Conflicts, 1)
				rs[0].stop()
				require.ErrorIs(t, rs[0].WaitDuplicate(t.Context()), ErrClosed)
				canceled, cancel := context.WithCancel(t.Context())
				cancel()
				for range 20 { // select chooses at random
					require.ErrorIs(t, rs[0].WaitDuplicate(canceled), context.Canceled, "an orderly stop is no failure")
				}
			})
		})
	}
}

// TestCopyOfWeaveNetPeer protects an original that does not understand probes.
func TestCopyOfWeaveNetPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		one, _ := victims(t, n)
		original := join(t, n, name(9), 1)

		// Weave Net relays a unicast that is addressed to its sender.
		go func() {
			for {
				msg, err := original.s.In.Next()
				if err != nil {
					return
				}
				m, _ := wire.ParseMessage(msg[0], msg[1:])
				if m.Tag == wire.TagUnicast && m.Dst == name(1) {
					frame, _ := original.s.Out.Append(nil, msg)
					_, _ = original.Write(frame)
				}
			}
		}()
		time.Sleep(time.Second)

		clone := start(t, copyOf(n, 9, 8, 1))
		require.ErrorContains(t, clone.WaitDuplicate(within(t, time.Second)), `already used by "scripted"`)
		require.Equal(t, "scripted", one.Status().Connections[1].Nickname)
	})
}

// TestOldCopyKeepsTrying has a copy that cannot understand the refusal.
func TestOldCopyKeepsTrying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		rs := line(t, n, 3, nil)
		start(t, old(copyOf(n, 1, 9, 2, 3)))
		time.Sleep(time.Hour)
		requireMember(t, rs[0], rs...)
		require.Empty(t, ended(rs[0]))
		require.Len(t, rs[0].Status().Conflicts, 1)
	})
}

// TestRestartAfterPowerLoss leaves half-open connections behind. The peer returns at another address,
// via its old neighbour or via a distant peer.
func TestRestartAfterPowerLoss(t *testing.T) {
	for _, target := range []int{2, 4} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			rs := line(t, n, 4, nil)
			n.Cut(host(1), host(2))
			rs[0].stop()
			c := copyOf(n, 1, 9, target)
			c.NoDiscovery = true
			rs[0] = start(t, c)
			require.NoError(t, rs[0].WaitPeers(within(t, 1500*time.Millisecond), 3))
			time.Sleep(2 * time.Minute)
			requireMember(t, rs[0], rs...)
			for _, r := range rs {
				require.Empty(t, r.Status().Conflicts)
			}
		})
	}
}

// TestOriginalReturns lets the copy in while the original is cut off.
func TestOriginalReturns(t *testing.T) {
	for _, target := range []int{1, 2} { // the copy's neighbour is distant from the original's, or the same
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			rs := line(t, n, 3, nil)
			n.Cut(host(2), host(3))
			c := copyOf(n, 3, 9, target)
			c.NoDiscovery = true
			clone := start(t, c)
			time.Sleep(3 * time.Minute)
			requireMember(t, clone, rs[:2]...)
			n.Heal(host(2), host(3))
			require.ErrorIs(t, clone.WaitDuplicate(within(t, time.Minute)), ErrNameTaken)
			time.Sleep(10 * time.Second)
			requireMember(t, rs[2], rs...)
			require.True(t, knows(3, rs...)())
		})
	}
}

// TestPartitionsMerge joins two meshes that each contain a peer with the same name. Neither of the
// two takes part in the handshake that joins them.
func TestPartitionsMerge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		rs := line(t, n, 2, nil)
		far, c := inMemory(n, 8), copyOf(n, 1, 9, 8)
		far.NoDiscovery, c.NoDiscovery = true, true
		rs = append(rs, start(t, far))
		clone := start(t, c)
		require.NoError(t, clone.WaitPeers(t.Context(), 1))
		require.NoError(t, rs[2].Connect(false, host(2).String()))
		require.ErrorIs(t, clone.WaitDuplicate(within(t, 10*time.Second)), ErrNameTaken)
		time.Sleep(10 * time.Second)
		requireMember(t, rs[0], rs...)
		for _, r := range rs {
			require.Len(t, r.Status().Conflicts, 1)
		}
	})
}

// TestCopiesStartTogether starts three instances of one name at the same moment. Exactly one stays.
func TestCopiesStartTogether(t *testing.T) {
	for round := range 10 {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			rs := line(t, n, 3, nil)
			var copies []*running
			for i := range 3 {
				copies = append(copies, start(t, copyOf(n, 9, 10+i, 1+i*round%3)))
			}
			time.Sleep(time.Minute)
			copies = slices.DeleteFunc(copies, func(r *running) bool { return r.names.duplicate.Load() != nil })
			require.Len(t, copies, 1)
			requireMember(t, copies[0], rs...)
		})
	}
}

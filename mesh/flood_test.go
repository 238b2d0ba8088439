package mesh

import (
	"bytes"
	"context"
	"io"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/admit"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
)

// TestConnectDuringFlood holds 2,000 idle connections open from 8 addresses, and reopens every
// connection that is closed. A known peer and a new peer both get in at their first attempt.
func TestConnectDuringFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		one, two := victims(t, n)
		two.stop()
		ctx, stop := context.WithCancel(t.Context())
		var flood sync.WaitGroup
		for i := range 2000 {
			flood.Go(func() {
				for loop.Sleep(ctx, time.Duration(500+i)*time.Millisecond) {
					c, err := n.Host(host(100+i%8)).Dial(ctx, netip.Addr{}, netip.AddrPortFrom(host(1), 6783))
					if err != nil {
						return
					}
					_, _ = io.WriteString(c, "weave\x01\x02") // earns the longer timeout
					_, _ = io.Copy(io.Discard, c)
					_ = c.Close()
				}
			})
		}
		time.Sleep(20 * time.Second)
		require.Equal(t, admit.MaxHandshakes, one.gate.Handshakes())
		for _, i := range []int{2, 3} {
			require.NoError(t, start(t, inMemory(n, i, 1)).WaitPeers(within(t, 500*time.Millisecond), 1), "peer %d", i)
		}
		stop()
		one.stop()
		flood.Wait()
	})
}

// TestTrickledMessage sends a message too slowly ever to finish it.
func TestTrickledMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		one, _ := victims(t, n)
		c := join(t, n, name(9), 1)
		_, err := c.Write([]byte{0, 1, 0, 0})
		require.NoError(t, err)
		for range 7 {
			time.Sleep(transport.ReadTimeout / 6)
			_, _ = c.Write([]byte{0})
		}
		require.ErrorIs(t, one.Status().Ended[0].Err, reason.ErrSilence)
	})
}

// TestMessageRate checks that a neighbour is slowed down, not disconnected.
func TestMessageRate(t *testing.T) {
	for _, tt := range []struct{ size, count int }{{1, 3 * transport.MessagesPerSecond}, {transport.BytesPerSecond / 50, 150}} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			one, _ := victims(t, n)
			c := join(t, n, name(9), 1)
			frame, err := c.s.Out.Append(nil, bytes.Repeat([]byte{99}, tt.size)) // an unknown tag
			require.NoError(t, err)
			begin := time.Now()
			for range tt.count {
				_, err = c.Write(frame)
				require.NoError(t, err)
			}
			for one.Status().UnknownTags < uint64(tt.count) {
				time.Sleep(50 * time.Millisecond)
			}
			require.InDelta(t, 2, time.Since(begin).Seconds(), 0.2, "three seconds of input, less the burst")
			require.Len(t, one.Status().Connections, 2)
		})
	}
}

// TestComparisonRate sends empty version lists, each of which asks for the whole topology.
func TestComparisonRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		one, _ := victims(t, n)
		c := joinDelta(t, n, name(9))
		time.Sleep(5 * time.Second)
		before := one.tree.Counters.Sent.Load()
		for range 100 {
			c.send(t, []byte{wire.TagDelta, wire.DeltaKnown})
			time.Sleep(100 * time.Millisecond)
		}
		require.InDelta(t, 14, one.tree.Counters.Sent.Load()-before, 3)
	})
}

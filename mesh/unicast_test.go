package mesh

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

// TestUnicastToFrozenPeer checks that modest traffic neither blocks nor gets lost while a peer is silent
// for less than the timeout of its connection.
func TestUnicastToFrozenPeer(t *testing.T) {
	for _, via := range []int{1, 2} { // the receiver is a neighbour, or behind peer 2
		for _, freezeAt := range []uint32{0, 100} { // before or after the stream is opened
			t.Run(fmt.Sprintf("via %d at %d", via, freezeAt), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n, recv := meshtest.NewNetwork(time.Millisecond), &slowReceiver{}
					var s gossip.Sender
					start(t, spoke(n, 1), joining(t, "ch", &echo{}, &s))
					start(t, spoke(n, 2, 1))
					start(t, spoke(n, 3, via), joining(t, "ch", recv, new(gossip.Sender)))
					time.Sleep(5 * time.Second)
					count := freezeAt + 1800
					for i := range count {
						if i == freezeAt {
							n.Cut(host(via), host(3))
						}
						began := time.Now()
						require.NoError(t, s.Unicast(t.Context(), name(3), binary.BigEndian.AppendUint32(nil, i)))
						require.Zero(t, time.Since(began), "message %d blocked", i)
						time.Sleep(20 * time.Millisecond)
					}
					n.Heal(host(via), host(3))
					time.Sleep(10 * time.Second)
					require.Equal(t, count, recv.next[1].Load())
				})
			})
		}
	}
}

// TestUnicastWaitsOnceForBlockedReceiver checks that a loop over all peers is not delayed again and again.
func TestUnicastWaitsOnceForBlockedReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		blocked := &bad{how: "block", block: make(chan struct{})}
		unblock := func() { close(blocked.block) }
		stop := context.AfterFunc(t.Context(), unblock)
		var s gossip.Sender
		start(t, spoke(n, 1), joining(t, "ch", blocked, new(gossip.Sender)))
		start(t, spoke(n, 2, 1), joining(t, "ch", &echo{}, &s))
		time.Sleep(10 * time.Second)
		began, msg := time.Now(), make([]byte, 10_000)
		var err error
		for range 500 {
			err = s.Unicast(t.Context(), name(1), msg)
		}
		require.ErrorContains(t, err, "the receiver has accepted nothing for 30s")
		require.ErrorIs(t, err, gossip.ErrOverloaded)
		require.Less(t, time.Since(began), 31*time.Second)

		stop()
		unblock()
		time.Sleep(time.Second)
		for range 500 {
			require.NoError(t, s.Unicast(t.Context(), name(1), msg))
		}
	})
}

// TestDialFrozenPeer checks that a silent peer behind a relay is not mistaken for Weave Net.
func TestDialFrozenPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		a, _, b := relayed(t, n, false)
		n.Cut(host(2), host(3))
		_, err := a.Dial(t.Context(), name(3), "test")
		require.ErrorIs(t, err, gossip.ErrUnreachable)

		n.Heal(host(2), host(3))
		b.stop()
		rolledBack := spoke(n, 3, 2)
		rolledBack.NoDeltas = true
		start(t, rolledBack)
		time.Sleep(10 * time.Second)
		_, err = a.Dial(t.Context(), name(3), "test")
		require.ErrorIs(t, err, errors.ErrUnsupported)
	})
}

// TestLeaveDeliversQueuedData checks that the last unicasts and stream data of a leaving peer arrive, and
// that a stream to a frozen peer is reported but does not keep it from leaving.
func TestLeaveDeliversQueuedData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, recv := meshtest.NewNetwork(10*time.Millisecond), &slowReceiver{}
		var s gossip.Sender
		a := start(t, spoke(n, 1, 2), joining(t, "ch", &echo{}, &s))
		start(t, spoke(n, 2))
		b := start(t, spoke(n, 3, 2), joining(t, "ch", recv, new(gossip.Sender)))
		frozen := start(t, spoke(n, 4, 2))
		time.Sleep(10 * time.Second)
		stuck, _ := streamPair(t, a, frozen)
		out, in := streamPair(t, a, b)
		n.Cut(host(2), host(4))
		for _, c := range []net.Conn{stuck, out} {
			_, err := c.Write(make([]byte, 400<<10))
			require.NoError(t, errors.Join(err, c.Close()))
		}
		for i := range uint32(100) {
			require.NoError(t, s.Unicast(t.Context(), name(3), binary.BigEndian.AppendUint32(nil, i)))
		}
		began := time.Now()
		require.ErrorContains(t, a.Leave(t.Context()), name(4).String())
		require.LessOrEqual(t, time.Since(began), leaveTimeout)
		data, err := io.ReadAll(in)
		require.NoError(t, err)
		require.Equal(t, 400<<10, len(data))
		require.EqualValues(t, 100, recv.next[1].Load())
	})
}

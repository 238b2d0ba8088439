package mesh

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

// TestGossipOvertakesStream saturates a connection, and then sends a broadcast and a unicast.
func TestGossipOvertakesStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 25 * time.Millisecond
		n, heard := meshtest.NewNetwork(delay), &echo{}
		var s gossip.Sender
		a := start(t, spoke(n, 1), joining(t, "ch", &echo{}, &s))
		b := start(t, spoke(n, 2, 1), joining(t, "ch", heard, new(gossip.Sender)))
		time.Sleep(5 * time.Second)
		out, in := streamPair(t, a, b)
		sendNoise(out, 1<<40)
		go func() { _, _ = io.Copy(io.Discard, in) }()
		time.Sleep(2 * time.Second)
		require.Greater(t, a.Status().Connections[0].Queue, 10, "the stream has no backlog")
		heard.take()
		s.Broadcast(words{"p1"})
		require.NoError(t, s.Unicast(t.Context(), name(2), []byte("hello")))
		time.Sleep(2*delay + time.Millisecond) // the socket's buffer drains in one delay
		require.Len(t, heard.take(), 2)
		require.Zero(t, a.Status().Connections[0].Dropped)
	})
}

func TestWindowIsSmallBehindOldRelay(t *testing.T) {
	for _, old := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, _, _ := relayed(t, meshtest.NewNetwork(time.Millisecond), old)
			require.Equal(t, old, a.mayUseOldRelay(name(3)))
			require.False(t, a.mayUseOldRelay(name(2)), "a neighbour needs no relay")
		})
	}
}

// TestSilentStream cuts the only path. Write and Close must not wait, a failure report must not end the
// stream, and the stream must time out like a socket.
func TestSilentStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		a, _, b := relayed(t, n, false)
		kept, _ := streamPair(t, a, b)
		closed, _ := streamPair(t, a, b)
		n.Cut(host(2), host(3))
		began := time.Now()
		_, err := closed.Write(make([]byte, 512<<10))
		require.NoError(t, errors.Join(err, closed.Close()))
		require.Zero(t, time.Since(began))

		time.Sleep(20 * time.Second)
		require.Len(t, a.Peers(), 2)
		_, err = kept.Write([]byte("x"))
		require.NoError(t, err)

		_, err = kept.Read(make([]byte, 1))
		require.InDelta(t, 31, time.Since(began).Seconds(), 1.1)
		require.ErrorIs(t, err, gossip.ErrUnreachable)
		require.ErrorIs(t, err, syscall.ETIMEDOUT)
		require.True(t, err.(net.Error).Timeout())

		_, err = a.Dial(t.Context(), name(9), "test")
		require.ErrorIs(t, err, syscall.EHOSTUNREACH)
		require.False(t, err.(net.Error).Timeout())
	})
}

// TestStoppedWriterIsNoEOF checks that a reader can tell truncated data from complete data.
func TestStoppedWriterIsNoEOF(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, b := relayed(t, meshtest.NewNetwork(time.Millisecond), false)
		out, in := streamPair(t, a, b)
		_, err := out.Write(make([]byte, 500<<10))
		require.NoError(t, errors.Join(err, out.Close()))
		a.stop()
		got, err := io.ReadAll(in)
		require.Less(t, len(got), 500<<10)
		require.ErrorIs(t, err, gossip.ErrUnreachable)
		_, err = a.Dial(t.Context(), name(3), "test")
		require.ErrorIs(t, err, ErrClosed)
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

// TestStreamOutlivesDial also checks the addresses, and that an idle stream does not time out.
func TestStreamOutlivesDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, service := meshtest.NewNetwork(time.Millisecond), strings.Repeat("s", 255)
		var l net.Listener
		start(t, spoke(n, 1), func(r *Router) { // before Run
			_, err := r.Listen(service + "s")
			require.Error(t, err)
			l, err = r.Listen(service)
			require.NoError(t, err)
		})
		b := start(t, spoke(n, 2, 1))
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, b.WaitPeers(ctx, 1))
		out, err := b.Dial(ctx, name(1), service)
		cancel()
		require.NoError(t, err)
		in, err := l.Accept()
		require.NoError(t, errors.Join(err, l.Close()))
		require.Equal(t, StreamAddr{name(1), service}, out.RemoteAddr())
		require.Equal(t, StreamAddr{name(2), service}, in.RemoteAddr())
		time.Sleep(10 * time.Minute)
		sendNoise(out, 1<<20)
		expectNoise(t, in, 1<<20, func(int) {})
	})
}

package mesh

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/nettest"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// spoke returns the configuration of a peer that connects only to the given targets.
func spoke(n *meshtest.Network, i int, targets ...int) Config {
	c := inMemory(n, i, targets...)
	c.NoDiscovery = true
	return c
}

// relayed starts peers 1 and 3, which reach each other only via peer 2.
func relayed(t *testing.T, n *meshtest.Network, oldRelay bool) (a, relay, b *running) {
	c := spoke(n, 2)
	c.NoDeltas = oldRelay
	relay = start(t, c)
	a, b = start(t, spoke(n, 1, 2)), start(t, spoke(n, 3, 2))
	time.Sleep(10 * time.Second)
	return a, relay, b
}

func streamPair(t testing.TB, from, to *running) (dialed, accepted net.Conn) {
	t.Helper()
	l, err := to.Listen("test")
	require.NoError(t, err)
	defer l.Close()
	dialed, err = from.Dial(t.Context(), to.Self().Name, "test")
	require.NoError(t, err)
	accepted, err = l.Accept()
	require.NoError(t, err)
	return dialed, accepted
}

// relayedOverTCP is like relayed, but with real sockets and encryption.
func relayedOverTCP(t testing.TB) (a, b *running) {
	run := func(c Config) *running {
		c.NoDiscovery, c.Password = true, []byte("a long enough password")
		return start(t, c)
	}
	relay := run(loopback(2))
	eventually(t, "listening", func() bool { return relay.Addr().IsValid() })
	a, b = run(loopback(1, relay.Addr().String())), run(loopback(3, relay.Addr().String()))
	require.NoError(t, errors.Join(a.WaitPeers(t.Context(), 2), b.WaitPeers(t.Context(), 2)))
	return a, b
}

func noise(size int64) io.Reader { return io.LimitReader(rand.NewChaCha8([32]byte{}), size) }

// sendNoise writes noise in the background. A failure shows at the reader.
func sendNoise(c net.Conn, size int64) {
	go func() {
		_, _ = io.Copy(c, noise(size))
		_ = c.Close()
	}()
}

// expectNoise reads what sendNoise wrote, and calls step after each MiB.
func expectNoise(t *testing.T, c net.Conn, size int64, step func(mib int)) {
	source, want, got := noise(size), make([]byte, 1<<20), make([]byte, 1<<20)
	for i := range int(size >> 20) {
		_, _ = io.ReadFull(source, want)
		_, err := io.ReadFull(c, got)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got), "MiB %d differs", i)
		step(i)
	}
	_, err := c.Read(got)
	require.Equal(t, io.EOF, err)
}

func TestStreamConformance(t *testing.T) {
	a, b := relayedOverTCP(t)
	for what, to := range map[string]*running{"relayed": b, "self": a} {
		t.Run(what, func(t *testing.T) {
			nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
				c1, c2 = streamPair(t, a, to)
				return c1, c2, func() { _, _ = c1.Close(), c2.Close() }, nil
			})
		})
	}
}

func TestStreamToSlowReader(t *testing.T) {
	size := int64(1 << 30)
	if !labtest.Full(t) || underRace {
		size = 32 << 20
	}
	synctest.Test(t, func(t *testing.T) {
		a, _, b := relayed(t, meshtest.NewNetwork(time.Millisecond), true)
		out, in := streamPair(t, a, b)
		before := heap()
		sendNoise(out, size)
		expectNoise(t, in, size, func(mib int) {
			time.Sleep(100 * time.Millisecond)
			if mib%128 == 8 {
				time.Sleep(2 * time.Minute) // longer than every timeout
				require.Less(t, heap(), before+8<<20)
			}
		})
	})
}

func TestStreamSurvivesReroute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		relays := map[peer.Name]*running{name(2): start(t, spoke(n, 2)), name(4): start(t, spoke(n, 4))}
		a, b := start(t, spoke(n, 1, 2, 4)), start(t, spoke(n, 3, 2, 4))
		time.Sleep(10 * time.Second)
		out, in := streamPair(t, a, b)
		sendNoise(out, 8<<20)
		expectNoise(t, in, 8<<20, func(mib int) {
			if mib == 2 {
				relays[a.view.Load().nextHop(name(3)).name()].stop()
			}
		})
	})
}

func TestStreamFailures(t *testing.T) {
	for _, fault := range []string{"relay stops", "cut", "restart", "local stop"} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(time.Millisecond)
				a, relay, b := relayed(t, n, false)
				c, _ := streamPair(t, a, b)
				want, within, began := gossip.ErrUnreachable, 5*time.Second, time.Now()
				switch fault {
				case "relay stops":
					relay.stop()
				case "cut":
					n.Cut(host(2), host(3))
					within = 35 * time.Second
				case "restart":
					b.stop()
					start(t, spoke(n, 3, 2))
					want = syscall.ECONNRESET
				case "local stop":
					a.stop()
					want = nil
				}
				_, readErr := c.Read(make([]byte, 1))
				_, writeErr := c.Write([]byte("x"))
				for _, err := range []error{readErr, writeErr} {
					if want == nil {
						require.ErrorIs(t, err, ErrClosed)
					} else {
						require.ErrorIs(t, err, want)
					}
				}
				require.Less(t, time.Since(began), within)
			})
		})
	}
}

func TestDialErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		c := spoke(n, 4, 2)
		c.NoDeltas = true
		start(t, c)
		a, _, _ := relayed(t, n, true)
		for to, want := range map[int]struct {
			err    error
			within time.Duration
		}{
			2: {errors.ErrUnsupported, 0}, 3: {syscall.ECONNREFUSED, 10 * time.Millisecond},
			4: {errors.ErrUnsupported, 3 * time.Second}, 5: {gossip.ErrUnreachable, 0},
		} {
			began := time.Now()
			_, err := a.Dial(t.Context(), name(to), "test")
			require.ErrorIs(t, err, want.err)
			require.LessOrEqual(t, time.Since(began), want.within)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := a.Dial(ctx, name(4), "test")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = a.Listen("\x00channel")
		require.ErrorContains(t, err, "invalid service name")
		l, err := a.Listen("test")
		require.NoError(t, err)
		_, err = a.Listen("test")
		require.ErrorIs(t, err, syscall.EADDRINUSE)
		a.stop()
		_, err = l.Accept()
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

// slowReceiver takes a while for each unicast, and counts the messages that arrive in sequence.
type slowReceiver struct {
	echo
	delay time.Duration
	next  [8]atomic.Uint32 // by sender
}

func (s *slowReceiver) OnUnicast(from peer.Name, msg []byte) error {
	time.Sleep(s.delay)
	seq := binary.BigEndian.Uint32(msg)
	s.next[from-name(0)].CompareAndSwap(seq, seq+1)
	return nil
}

func joining(t *testing.T, channel string, recv gossip.Receiver, s *gossip.Sender) func(*Router) {
	return func(r *Router) {
		var err error
		*s, err = r.Join(channel, recv)
		require.NoError(t, err)
	}
}

// TestUnicastBackPressure sends 50 MB each from a neighbour and via a relay to one slow receiver.
func TestUnicastBackPressure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 5000
		n := meshtest.NewNetwork(time.Millisecond)
		slow, other := &slowReceiver{delay: 5 * time.Millisecond}, &echo{}
		var senders [3]gossip.Sender
		var otherSender gossip.Sender
		start(t, spoke(n, 2), joining(t, "slow", &echo{}, &senders[2]))
		start(t, spoke(n, 1, 2), joining(t, "slow", &echo{}, &senders[1]), joining(t, "other", &echo{}, &otherSender))
		start(t, spoke(n, 3, 2), joining(t, "slow", slow, new(gossip.Sender)), joining(t, "other", other, new(gossip.Sender)))
		time.Sleep(10 * time.Second)
		var wg sync.WaitGroup
		for _, s := range senders[1:] {
			wg.Go(func() {
				msg := make([]byte, 10_000)
				for i := range uint32(count) {
					binary.BigEndian.PutUint32(msg, i)
					if err := s.Unicast(t.Context(), name(3), msg); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		time.Sleep(5 * time.Second)
		otherSender.Broadcast(words{"p2"})
		require.NoError(t, otherSender.Unicast(t.Context(), name(3), make([]byte, 100<<10)))
		time.Sleep(50 * time.Millisecond)
		require.Len(t, other.take(), 2, "the slow channel delays another channel")
		wg.Wait()
		time.Sleep(2 * time.Minute)
		require.EqualValues(t, count, slow.next[1].Load())
		require.EqualValues(t, count, slow.next[2].Load())
	})
}

func TestUnicastToBlockedReceiverFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		blocked := &bad{how: "block", block: make(chan struct{})}
		defer close(blocked.block)
		var s gossip.Sender
		r := start(t, spoke(n, 1), joining(t, "ch", blocked, new(gossip.Sender)))
		start(t, spoke(n, 2, 1), joining(t, "ch", &echo{}, &s))
		time.Sleep(10 * time.Second)
		var err error
		for i := 0; err == nil && i < 500; i++ {
			err = s.Unicast(t.Context(), name(1), make([]byte, 10_000))
		}
		require.ErrorContains(t, err, "the receiver has accepted nothing for 30s")
		require.Zero(t, r.Status().Channels[0].Dropped)

		for range maxInbox + 1 { // broadcasts have no flow control
			s.Broadcast(words{"x"})
			time.Sleep(10 * time.Millisecond)
		}
		require.NotZero(t, r.Status().Channels[0].Dropped)
	})
}

// TestUnicastToWeaveNetPeers checks that sustained traffic falls back to plain unicasts.
func TestUnicastToWeaveNetPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		receivers := map[int]*slowReceiver{2: {}, 3: {}}
		for i, recv := range receivers {
			c := spoke(n, i, 2)
			c.NoDeltas = true
			start(t, c, joining(t, "ch", recv, new(gossip.Sender)))
		}
		var s gossip.Sender
		start(t, spoke(n, 1, 2), joining(t, "ch", &echo{}, &s))
		time.Sleep(20 * time.Second)
		for to := range receivers {
			var delay time.Duration
			for i := range uint32(300) {
				began := time.Now()
				require.NoError(t, s.Unicast(t.Context(), name(to), binary.BigEndian.AppendUint32(nil, i)))
				delay += time.Since(began)
				time.Sleep(100 * time.Millisecond)
			}
			require.EqualValues(t, 300, receivers[to].next[1].Load())
			require.Zero(t, delay)
		}
	})
}

// BenchmarkStream measures one stream via a relay, over encrypted loopback connections.
func BenchmarkStream(b *testing.B) {
	from, to := relayedOverTCP(b)
	out, in := streamPair(b, from, to)
	go func() { _, _ = io.Copy(out, noise(1<<62)) }()
	buf := make([]byte, 1<<20)
	b.SetBytes(int64(len(buf)))
	b.ReportAllocs()
	for b.Loop() {
		_, err := io.ReadFull(in, buf)
		require.NoError(b, err)
	}
}

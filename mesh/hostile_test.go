package mesh

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/internal/admit"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// victims are two routers that know each other, of which the first is attacked.
func victims(t *testing.T, n *meshtest.Network) (one, two *running) {
	one = start(t, inMemory(n, 1))
	synctest.Wait() // until it listens
	two = start(t, inMemory(n, 2, 1))
	time.Sleep(10 * time.Second)
	require.True(t, knows(2, one, two)())
	return one, two
}

// requireUnharmed says that two victims have noticed nothing and are still connected.
func requireUnharmed(t *testing.T, one, two *running) {
	t.Helper()
	require.Empty(t, ended(two))
	require.Len(t, two.Status().Connections, 1)
	require.Equal(t, name(2), one.Status().Connections[0].Name)
	require.True(t, knows(2, one, two)(), "%v", one.Members())
}

// heap returns how many bytes are in use.
func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// TestHostileHalfHandshakes: many connections with an incomplete handshake occupy a bounded number of places for a bounded
// time. Later peers can connect.
func TestHostileHalfHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		one, two := victims(t, n)
		var conns []net.Conn
		for i := range admit.MaxHandshakes + 50 {
			c := dialRouter(t, n, 100+i)
			_, _ = io.WriteString(c, "weave\x01\x02\x00\x00\x00")
			conns = append(conns, c)
			time.Sleep(admit.AcceptInterval)
		}
		synctest.Wait()
		require.LessOrEqual(t, one.gate.Handshakes(), admit.MaxHandshakes)
		require.NotZero(t, one.Status().Refused)
		time.Sleep(wire.HandshakeTimeout)
		require.Zero(t, one.gate.Handshakes())
		require.NotEmpty(t, one.Status().Ended)
		for _, e := range one.Status().Ended {
			require.ErrorIs(t, e.Err, reason.ErrSilence)
		}
		requireUnharmed(t, one, two)
		three := start(t, inMemory(n, 3, 1))
		time.Sleep(10 * time.Second)
		require.True(t, knows(3, one, two, three)())
		for _, c := range conns {
			_ = c.Close()
		}
		for _, r := range []*running{one, two, three} {
			r.stop()
		}
	})
}

// TestHostileFlood: endless small messages are taken one by one, and leave nothing behind.
func TestHostileFlood(t *testing.T) {
	labtest.Heavy(t)
	const count = 200_000
	floods := map[string]func(i int) []byte{
		"empty":     func(int) []byte { return nil },
		"unknown":   func(i int) []byte { return []byte{byte(20 + i%200), byte(i)} },
		"heartbeat": func(int) []byte { return []byte{wire.TagHeartbeat} },
		"gossip on many channels": func(i int) []byte {
			channel := string([]byte{'c', byte(i), byte(i >> 8), byte(i >> 16)})
			return wire.EncodeMessage(wire.TagGossip, channel, name(9), 0, []byte{byte(i)})
		},
		"unicast to unknown peers": func(i int) []byte { return wire.EncodeMessage(wire.TagUnicast, "c", name(9), 1<<40+peer.Name(i), nil) },
		"broadcast of invented sources": func(i int) []byte {
			return wire.EncodeMessage(wire.TagBroadcast, "c", 1<<40+peer.Name(i), 0, []byte{1})
		},
	}
	for what, message := range floods {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(0)
				one, two := victims(t, n)
				c := join(t, n, name(9), 1)
				before := heap()
				var buf []byte
				for i := range count {
					var err error
					buf, err = c.s.Out.Append(buf, message(i))
					require.NoError(t, err)
					if len(buf) > 1<<16 || i == count-1 {
						_, err = c.Write(buf)
						require.NoError(t, err)
						buf = buf[:0]
					}
				}
				synctest.Wait()
				if after := heap(); after > before {
					require.Less(t, after-before, uint64(8<<20))
				}
				_ = c.Close()
				time.Sleep(5 * time.Second)
				requireUnharmed(t, one, two)
				one.stop()
				two.stop()
			})
		})
	}
}

// TestHostileLength: a message over the limit is refused by its length. One below it takes no more memory than the data that
// has arrived.
func TestHostileLength(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		one, two := victims(t, n)
		c := join(t, n, name(9), 1)
		_, err := c.Write([]byte{0, 0xa0, 0, 1, wire.TagHeartbeat}) // 10 MiB and one byte
		require.NoError(t, err)
		require.True(t, closed(t, c))
		synctest.Wait()
		require.ErrorIs(t, one.Status().Ended[0].Err, reason.ErrTooLong)

		before := heap()
		for i := range 20 {
			c := join(t, n, name(10+i), uint64(i))
			_, err := c.Write([]byte{0, 0xa0, 0, 0, wire.TagHeartbeat})
			require.NoError(t, err)
		}
		synctest.Wait()
		if after := heap(); after > before {
			require.Less(t, after-before, uint64(16<<20), "20 of 10 MiB are on their way")
		}
		time.Sleep(transport.ReadTimeout + 10*time.Second)
		requireUnharmed(t, one, two)

		whole := join(t, n, name(9), 2)
		frame, err := whole.s.Out.Append(nil, append([]byte{wire.TagHeartbeat}, make([]byte, wire.MaxFrame-1)...))
		require.NoError(t, err)
		_, err = whole.Write(frame)
		require.NoError(t, err)
		require.False(t, closed(t, whole), "exactly the limit is allowed")
		_ = whole.Close()
		time.Sleep(5 * time.Second)
		one.stop()
		two.stop()
	})
}

// TestRestartWithoutGoodbye: a peer restarts after a power failure, while its old connection still seems alive. The new run
// replaces the old one at once.
func TestRestartWithoutGoodbye(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		one, two := victims(t, n)
		before := join(t, n, name(9), 1)
		before.sendTopology(t, map[peer.Name][]peer.Name{name(9): {name(1)}})
		time.Sleep(2 * time.Second)
		require.True(t, knows(3, one, two)())
		after := start(t, inMemory(n, 9, 1))
		time.Sleep(2 * time.Second)
		require.True(t, closed(t, before))
		for _, r := range []*running{one, two, after} {
			m, ok := r.Member(name(9))
			require.True(t, ok)
			require.Equal(t, after.Self().UID, m.UID, r.Self().Name)
		}
		for _, r := range []*running{one, two, after} {
			r.stop()
		}
	})
}

// TestDuplicateNameByGossip: two peers with one name that never connect learn of each other by gossip, and report it.
func TestDuplicateNameByGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		var rs []*running
		for i := 1; i <= 5; i++ { // a line, with the same name at both ends
			c := inMemory(n, i, max(1, i-1))
			c.NoDiscovery = true
			switch i {
			case 3:
				c.Targets = nil
			case 5:
				c.Name = name(1)
			}
			rs = append(rs, start(t, c))
		}
		// The middle of the line is connected last. Otherwise a handshake might detect the duplicate.
		time.Sleep(time.Minute)
		require.NoError(t, rs[2].Connect(false, host(2).String()))
		time.Sleep(time.Minute)
		for i, other := range map[int]int{0: 4, 4: 0} {
			duplicates := rs[i].Status().Clones
			require.Len(t, duplicates, 1)
			require.Equal(t, rs[other].Self().UID, duplicates[0].UID)
			require.GreaterOrEqual(t, duplicates[0].Heard, sureOfDuplicate)
			require.ErrorIs(t, duplicates[0].Err, ErrNameTaken)
			require.Contains(t, duplicates[0].Reason, host(i+1).String())
			require.Contains(t, duplicates[0].Reason, host(other+1).String(), "known by gossip only")
		}
		require.Empty(t, rs[2].Status().Clones)
		for _, r := range rs {
			r.stop()
		}
	})
}

// TestReceiverThatNeverReturns: Run waits for the receiver for a limited time, and names its channel.
func TestReceiverThatNeverReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		block := make(chan struct{})
		r, err := New(inMemory(meshtest.NewNetwork(0), 1))
		require.NoError(t, err)
		_, err = r.Join("stuck", &bad{how: "block", block: block})
		require.NoError(t, err)
		_, err = r.Join("fine", &echo{})
		require.NoError(t, err)
		for _, c := range r.channels.all() {
			c.deliver(delivery{Message: wire.Message{Tag: wire.TagGossip}})
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- r.Run(ctx) }()
		synctest.Wait()
		cancel()
		begin := time.Now()
		err = <-done
		require.ErrorIs(t, err, ErrReceiver)
		require.ErrorContains(t, err, "stuck")
		require.NotContains(t, err.Error(), "fine")
		require.Equal(t, receiverTimeout, time.Since(begin))
		close(block)
		<-r.channels.all()[0].ended
	})
}

// TestHostileSource: a host that connects again and again does not keep others from connecting.
func TestHostileSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		one, two := victims(t, n)
		ctx, cancel := context.WithCancel(t.Context())
		flooded := make(chan int)
		go func() {
			opened := 0
			for loop.Sleep(ctx, 2*time.Millisecond) {
				if c, err := n.Host(host(9)).Dial(ctx, netip.Addr{}, netip.AddrPortFrom(host(1), 6783)); err == nil {
					opened++
					defer func() { _ = c.Close() }() // half introduced until then
				}
			}
			flooded <- opened
		}()
		time.Sleep(30 * time.Second)
		require.LessOrEqual(t, one.gate.Handshakes(), admit.MaxSourceHandshakes)
		three := start(t, inMemory(n, 3, 1))
		time.Sleep(time.Second)
		require.True(t, knows(3, one, two, three)())
		cancel()
		require.Greater(t, <-flooded, 10_000)
		require.Empty(t, ended(two))
		for _, r := range []*running{one, two, three} {
			r.stop()
		}
	})
}

// slowNetwork answers no question and no attempt to connect.
type slowNetwork struct{ Network }

func (slowNetwork) Resolve(ctx context.Context, _ string) ([]netip.Addr, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (slowNetwork) Dial(ctx context.Context, _ netip.Addr, _ netip.AddrPort) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// TestAttemptsEnd: neither a resolver nor a host that does not answer holds an attempt up for long.
func TestAttemptsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := inMemory(meshtest.NewNetwork(0), 1)
		c.Network, c.Targets = slowNetwork{c.Network}, []string{"nobody.example", "192.0.2.1"}
		r := start(t, c)
		time.Sleep(max(dial.ResolveTimeout, dial.ConnectTimeout) + time.Second)
		for _, target := range r.Status().Targets {
			require.Equal(t, "waiting", target.State)
			require.True(t, errors.Is(target.Err, context.DeadlineExceeded), target.Reason)
		}
		r.stop()
	})
}

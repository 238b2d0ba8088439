package mesh

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestUnicastOnEndingLink: a unicast whose route is just being lost fails with ErrUnreachable, and one after Run with
// ErrClosed.
func TestUnicastOnEndingLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		var s gossip.Sender
		one := start(t, inMemory(n, 1), func(r *Router) {
			var err error
			s, err = r.Join("ch", &echo{})
			require.NoError(t, err)
		})
		two := start(t, inMemory(n, 2, 1))
		time.Sleep(10 * time.Second)
		one.view.Load().neighbours[name(2)].Out.Close() // as it does before the engine hears of it
		err := s.Unicast(t.Context(), name(2), []byte("x"))
		require.ErrorIs(t, err, gossip.ErrUnreachable)
		require.NotErrorIs(t, err, ErrClosed)
		one.stop()
		require.ErrorIs(t, s.Unicast(t.Context(), name(2), []byte("x")), ErrClosed)
		two.stop()
	})
}

// TestNothingStaysOfLinks: a receiver that blocks does not keep ended links in memory.
func TestNothingStaysOfLinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		block := make(chan struct{})
		var s gossip.Sender
		one := start(t, inMemory(n, 1), func(r *Router) {
			var err error
			s, err = r.Join("stuck", &bad{how: "block", block: block})
			require.NoError(t, err)
		})
		release := sync.OnceFunc(func() { close(block) })
		t.Cleanup(release)
		c := one.channels.all()[0]
		c.deliver(delivery{Message: wire.Message{Tag: wire.TagGossip}}) // the receiver blocks in it
		synctest.Wait()
		for range 5 {
			two := start(t, inMemory(n, 2, 1))
			time.Sleep(10 * time.Second)
			s.Broadcast(badData{&bad{how: "block", block: block}}) // the encoder blocks in the first
			synctest.Wait()
			two.stop()
			time.Sleep(10 * time.Second)
		}
		require.Empty(t, one.view.Load().neighbours)
		c.inbox.mu.Lock()
		require.Empty(t, c.inbox.stateTo)
		c.inbox.mu.Unlock()
		require.Zero(t, c.encoder.Backlog())
		release()
		one.stop()
	})
}

// TestCounters: attempts that fail count as ended, what is not passed on and what the topology takes are counted too.
func TestCounters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		one, two := victims(t, n)
		require.Zero(t, two.Status().Terminations)
		require.NoError(t, two.Connect(false, host(77).String())) // there is no peer
		time.Sleep(time.Second)
		require.NotZero(t, two.Status().Terminations)
		_, err := two.Join("ch", silent{&echo{}})
		require.NoError(t, err)
		time.Sleep(time.Second)
		c := join(t, n, name(9), 1)
		for i := range maxRemembered + 3 {
			c.send(t, wire.EncodeMessage(wire.TagGossip, "ch", name(9), 0, fmt.Append(nil, i)))
		}
		synctest.Wait()
		st := one.Status()
		require.EqualValues(t, 3, st.Unrelayed)
		require.Len(t, st.Channels, 1)
		topo := st.Channels[0]
		require.Equal(t, wire.TopologyChannel, topo.Name)
		require.NotZero(t, topo.Received)
		require.NotZero(t, topo.Sent)
		require.Zero(t, topo.Dropped)
		_ = c.Close()
		one.stop()
		two.stop()
	})
}

// TestStalledWriter: a connection to a peer that reads nothing ends like one to a peer that sends nothing.
func TestStalledWriter(t *testing.T) {
	require.ErrorIs(t, reason.Explain(&net.OpError{Op: "write", Err: os.ErrDeadlineExceeded}), reason.ErrSilence)
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		var s gossip.Sender
		one := start(t, inMemory(n, 1), func(r *Router) {
			var err error
			s, err = r.Join("ch", &echo{})
			require.NoError(t, err)
		})
		synctest.Wait()
		c := join(t, n, name(9), 1)
		c.sendTopology(t, map[peer.Name][]peer.Name{name(9): {name(1)}})
		time.Sleep(2 * time.Second)
		require.NoError(t, s.Unicast(t.Context(), name(9), make([]byte, 2<<20))) // more than the pipe holds
		for range 5 {
			time.Sleep(20 * time.Second)
			_, _ = c.Write([]byte{0, 0, 0, 1, wire.TagHeartbeat})
		}
		require.ErrorIs(t, one.Status().Ended[0].Err, reason.ErrStuck)
		_ = c.Close()
		one.stop()
	})
}

// TestStatusBesideJoin: status may be asked for while channels join, and what it hands out is the caller's.
func TestStatusBesideJoin(t *testing.T) {
	trusted := netip.MustParsePrefix("10.0.0.0/8")
	r, err := New(Config{Name: 1, Plaintext: true, TrustedSubnets: []netip.Prefix{trusted}})
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := range 100 {
			_, err := r.Join(fmt.Sprint("ch", i), &echo{})
			require.NoError(t, err)
		}
	})
	for range 100 {
		r.Status().TrustedSubnets[0] = netip.Prefix{}
	}
	wg.Wait()
	require.Len(t, r.Status().Channels, 101)
	require.Equal(t, trusted, r.cfg.TrustedSubnets[0])
}

// TestNothingRunsAfterRun: when Run returns no goroutine of the router is left, whatever it was in: not one that would end a
// moment later. The clock does not move between.
func TestNothingRunsAfterRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		c := inMemory(n, 1, 50, 51) // there are no peers at 50 and 51
		c.ConnLimit = dial.MinConnLimit
		n.Cut(host(1), host(51))
		r, err := New(c)
		require.NoError(t, err)
		_, err = r.Join("ch", &echo{})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go pprof.Do(ctx, pprof.Labels("router", "the first"), func(ctx context.Context) { done <- r.Run(ctx) })
		var others []*running
		for i := 2; i <= 8; i++ { // above the limit: some are being shed
			others = append(others, start(t, inMemory(n, i, 1)))
		}
		synctest.Wait()
		half := dialRouter(t, n, 60)
		_, _ = half.Write([]byte("weave\x01"))
		time.Sleep(transport.HeartbeatInterval + 300*time.Millisecond)
		require.Contains(t, goroutines(t), "the first")
		cancel()
		require.NoError(t, <-done)
		synctest.Wait()
		require.NotContains(t, goroutines(t), "the first")
		_ = half.Close()
		for _, o := range others {
			o.stop()
		}
	})
}

// goroutines lists all goroutines with their labels.
func goroutines(t *testing.T) string {
	var b strings.Builder
	require.NoError(t, pprof.Lookup("goroutine").WriteTo(&b, 1))
	return b.String()
}

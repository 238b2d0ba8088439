package mesh

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestPasswordIsLogged: both ends log once that the passwords differ, and keep the reason after Run has returned.
func TestPasswordIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		var logs [2]log
		one, two := inMemory(n, 1), inMemory(n, 2, 1)
		one.Password, two.Password = []byte("one"), []byte("two")
		one.Log, two.Log = logs[0].logger(), logs[1].logger()
		first, second := start(t, one), start(t, two)
		time.Sleep(30 * time.Minute) // many attempts
		for i := range logs {
			require.Equal(t, 1, strings.Count(logs[i].String(), ErrPassword.Error()), logs[i].String())
		}
		second.stop()
		first.stop()
		require.ErrorIs(t, second.Status().Targets[0].Err, ErrPassword)
		require.True(t, second.Status().Targets[0].Refused)
		require.ErrorIs(t, first.Status().Ended[0].Err, ErrPassword)
	})
}

// TestPortTakenIsKept: a program that discards the error of Run finds it in the log, the status, and what waits for peers.
func TestPortTakenIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		first := start(t, inMemory(n, 1))
		synctest.Wait()
		var out log
		c := inMemory(n, 1)
		c.Name, c.Log = name(2), out.logger()
		r, err := New(c)
		require.NoError(t, err)
		require.Equal(t, []string{"mesh: Run was not called"}, r.Status().Problems)
		go func() { _ = r.Run(t.Context()) }()
		require.ErrorIs(t, r.WaitPeers(t.Context(), 1), syscall.EADDRINUSE)
		require.Contains(t, strings.Join(r.Status().Problems, "\n"), syscall.EADDRINUSE.Error())
		require.Contains(t, out.String(), syscall.EADDRINUSE.Error())
		require.ErrorIs(t, r.Run(t.Context()), lifecycle.ErrRunBefore)
		require.ErrorIs(t, r.Connect(false, "10.0.0.1"), ErrClosed)
		first.stop()
	})
}

// TestListenerOfTheProgram: a program may open the port before it makes a router.
func TestListenerOfTheProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		c := inMemory(n, 1)
		l, err := c.Network.Listen(t.Context(), c.Listen)
		require.NoError(t, err)
		c.Listener, c.Listen = l, netip.AddrPort{}
		first, second := start(t, c), start(t, inMemory(n, 2, 1))
		require.NoError(t, second.WaitPeers(t.Context(), 1))
		second.stop()
		first.stop()
		_, err = l.Accept()
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

// watcher records changes of the membership.
type watcher struct {
	echo
	bus gossip.Bus
	mu  sync.Mutex
	log []string
}

func (w *watcher) note(what string, name peer.Name) {
	if _, member := w.bus.Member(name); member != (what == "joined") {
		what += " in another membership"
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.log = append(w.log, what+" "+name.String())
}

func (w *watcher) OnPeerJoined(name peer.Name) { w.note("joined", name) }

func (w *watcher) OnPeerGone(name peer.Name) { w.note("gone", name) }

// TestPeerJoined: a receiver is told of each new member once, and of each that has left.
func TestPeerJoined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		var w watcher
		one := start(t, inMemory(n, 1), func(r *Router) {
			w.bus = r
			_, err := r.Join("ch", &w)
			require.NoError(t, err)
		})
		for range 2 {
			two, three := start(t, inMemory(n, 2, 1)), start(t, inMemory(n, 3, 2))
			require.NoError(t, three.WaitPeers(t.Context(), 2))
			time.Sleep(time.Minute)
			three.stop()
			time.Sleep(time.Minute)
			two.stop()
			time.Sleep(time.Minute)
		}
		one.stop()
		round := []string{"joined " + name(2).String(), "joined " + name(3).String(), "gone " + name(3).String(), "gone " + name(2).String()}
		require.Equal(t, append(round, round...), w.log)
	})
}

// TestExpectedPeers counts targets, except those that turn out to be this peer.
func TestExpectedPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		r, err := New(inMemory(n, 1, 1, 2, 3))
		require.NoError(t, err)
		var bus gossip.SizedBus = r
		require.Equal(t, 4, bus.ExpectedPeers())
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- r.Run(ctx) }()
		time.Sleep(time.Minute)
		require.Equal(t, 3, bus.ExpectedPeers())
		r.Forget("10.0.0.2")
		require.Equal(t, 2, bus.ExpectedPeers())
		cancel()
		require.NoError(t, <-done)
	})
}

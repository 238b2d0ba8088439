package dns

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

const testHold = 30 * time.Second

// A host runs one table at a time, and keeps its file.
type host struct {
	*Table
	t        *testing.T
	bus      *gossiptest.Bus
	name     peer.Name
	memory   Memory
	old      bool          // it ignores unicasts, as Weave Net does
	presence *fakePresence // shared by all hosts
	stop     func()
}

// withHosts runs a test with three hosts. The name "a" is on the first host, and so on.
func withHosts(t *testing.T, test func(t *testing.T, a, b, c *host)) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{Gone: 100 * time.Millisecond})
		states := newFakePresence()
		var hosts []*host
		for i, name := range []string{"a", "b", "c"} {
			h := &host{t: t, bus: bus, name: peer.Name(i + 1), presence: states}
			h.memory = Memory{File: filepath.Join(t.TempDir(), "names"), Epoch: "first boot"}
			h.start(name)
			defer func() { h.stop() }()
			hosts = append(hosts, h)
		}
		go bus.Run(t.Context())
		time.Sleep(10 * time.Second)
		test(t, hosts[0], hosts[1], hosts[2])
	})
}

func (h *host) start(names ...string) {
	node := h.bus.Node(gossip.Member{Name: h.name})
	var err error
	h.Table, err = New(Config{
		Bus: hostBus{node, h.old, h.presence}, IPv6: true, Hold: testHold, Memory: h.memory,
		Keep: func(Entry) bool { return true }, // so that any gossip of a removed name would revive it
	})
	require.NoError(h.t, err)
	for _, name := range names {
		h.register(name)
	}
	ctx, cancel := context.WithCancel(h.t.Context())
	var wg sync.WaitGroup
	table := h.Table
	wg.Go(func() { _ = table.Run(ctx) })
	node.Start()
	h.stop = func() { cancel(); wg.Wait(); node.Crash() }
}

// crash stops the host without its last write.
func (h *host) crash() {
	synctest.Wait()
	data, err := os.ReadFile(h.memory.File)
	require.NoError(h.t, err)
	h.stop()
	require.NoError(h.t, os.WriteFile(h.memory.File, data, 0o600))
}

func (h *host) addr() netip.Addr { return netip.AddrFrom4([4]byte{10, 32, 0, byte(h.name)}) }

func (h *host) register(name string) {
	require.NoError(h.t, h.Register(name+".weave.local", "owner", h.addr()))
}

func (h *host) resolve(name string) []netip.Addr {
	addrs, _ := h.Lookup(name + ".weave.local")
	return addrs
}

func (h *host) knows(name string) bool { return len(h.resolve(name)) > 0 }

// during checks a condition every 10 ms.
func during(t *testing.T, d time.Duration, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(10 * time.Millisecond) {
		require.True(t, holds(), "%s, after %v", what, time.Since(began))
	}
}

// hostBus expects three peers.
type hostBus struct {
	*gossiptest.Node
	old bool
	presence.Provider
}

func (hostBus) ExpectedPeers() int { return 3 }

func (b hostBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	if joining, ok := r.(gossip.JoinReceiver); ok && b.old {
		r = oldReceiver{joining}
	}
	return b.Node.Join(channel, r)
}

type oldReceiver struct{ gossip.JoinReceiver }

func (oldReceiver) OnUnicast(peer.Name, []byte) error { return nil }

func TestAllPeersCrash(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		time.Sleep(time.Hour) // the file must not look old although nothing has changed
		addr6 := netip.MustParseAddr("fd00::1")
		require.NoError(t, a.Register("*.apps.weave.local", "owner", addr6))
		time.Sleep(300 * time.Millisecond)
		a.crash()
		b.crash()
		c.crash()

		b.start("b")
		c.start("c")
		require.Equal(t, []netip.Addr{addr6}, b.resolve("x.apps"))
		during(t, 3*time.Second, "a is missing", func() bool { return b.knows("a") && b.knows("c") && !b.Ready() })
		a.start("a", "new")
		during(t, time.Second, "a returns", func() bool { return b.knows("a") && (b.knows("new") || !b.Ready()) })
		require.True(t, b.Ready())
		require.False(t, b.knows("x.apps"), "a has returned without it")
		time.Sleep(2 * time.Minute)
		require.True(t, b.knows("a"))
		require.False(t, a.knows("x.apps"), "remembered entries are not gossiped")
	})
}

func TestEmptyTableIsNotComplete(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		for _, h := range []*host{a, b, c} {
			h.stop()
			require.NoError(t, os.Remove(h.memory.File))
		}
		b.start("b")
		c.start("c")
		during(t, 3*time.Second, "a is missing", func() bool { return !b.Ready() })
		a.start("a")
		during(t, time.Second, "a returns", func() bool { return b.knows("a") || !b.Ready() })
		require.True(t, b.Ready())
	})
}

func TestNameRemovedDuringRestart(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, _ *host) {
		a.register("gone")
		time.Sleep(time.Second)
		b.stop()
		a.Unregister(Match{Name: "gone.weave.local"})
		a.register("new")
		time.Sleep(time.Second)
		a.stop()
		b.start("b")
		require.True(t, b.knows("gone"))
		time.Sleep(100 * time.Millisecond)
		require.False(t, b.knows("gone"), "the third host has the tombstone")
		require.True(t, b.knows("new"))
		require.True(t, b.knows("a"))
	})
}

func TestOldPeerReturnsWithoutName(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		a.register("gone")
		time.Sleep(time.Second)
		a.stop()
		b.stop()
		c.stop()
		a.old = true
		a.start("a")
		b.start("b")
		during(t, maxRequests*requestInterval+time.Second, "a is confirmed", func() bool { return b.knows("a") })
		require.False(t, b.knows("gone"))
	})
}

func TestMemoryExpires(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		a.stop()
		c.stop()
		for range 5 { // restarts do not renew the entries
			time.Sleep(10 * time.Second)
			b.crash()
			b.start("b")
			require.True(t, b.knows("a"))
		}
		during(t, 9*time.Second, "within MaxAge", func() bool { return b.knows("a") })
		time.Sleep(2 * time.Second)
		require.False(t, b.knows("a"))
		b.stop()
		b.start("b")
		require.False(t, b.knows("a"))
	})
}

func TestUnusableFile(t *testing.T) {
	for name, spoil := range map[string]func(*host){
		"too old":      func(*host) { time.Sleep(defaultMaxAge) },
		"another boot": func(h *host) { h.memory.Epoch = "second boot" },
		"another peer": func(h *host) { h.name = 9 },
		"truncated": func(h *host) {
			info, err := os.Stat(h.memory.File)
			require.NoError(h.t, err)
			require.NoError(h.t, os.Truncate(h.memory.File, info.Size()-1))
		},
		"not writable": func(h *host) { h.memory.File = filepath.Join(h.memory.File, "missing") },
	} {
		t.Run(name, func(t *testing.T) {
			withHosts(t, func(t *testing.T, _, b, _ *host) {
				b.stop()
				spoil(b)
				b.start()
				require.False(t, b.knows("a"))
				time.Sleep(time.Second)
				require.True(t, b.knows("a"))
			})
		})
	}
}

func TestNamesLastWhileHostForwards(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		a.register("shared")
		c.register("shared")
		time.Sleep(time.Second)
		a.presence.set(a.name, presence.Forwarding)
		a.stop()
		during(t, 45*time.Second, "a forwards", func() bool { return len(b.resolve("shared")) == 2 })

		a.presence.set(a.name, presence.Suspect)
		require.Equal(t, []netip.Addr{c.addr()}, b.resolve("shared"), "failover is immediate")
		time.Sleep(time.Second)
		a.presence.set(a.name, presence.Forwarding)
		b.stop()
		b.start("b")
		during(t, 30*time.Second, "a forwards again", func() bool { return b.knows("a") && c.knows("a") })

		a.presence.set(a.name, presence.Suspect)
		during(t, b.cfg.Hold-time.Second, "the hold begins again", func() bool { return b.knows("a") && c.knows("a") })
		time.Sleep(2 * time.Second)
		require.False(t, b.knows("a") || c.knows("a"))
	})
}

// TestLargeFile checks that New leaves a large file to Run, and that a change costs only the entries of one peer.
func TestLargeFile(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, c *host) {
		size := func() int64 {
			info, err := os.Stat(b.memory.File)
			require.NoError(t, err)
			return info.Size()
		}
		b.put(numberedEntries(c.name, 5000)...)
		time.Sleep(10 * time.Second)
		before := size()
		require.Greater(t, before, int64(smallFile))
		a.register("new")
		time.Sleep(time.Second)
		require.InDelta(t, before+200, size(), 100)

		a.stop()
		b.stop()
		c.stop()
		idle, err := New(Config{Bus: &recorder{self: b.name}, Memory: b.memory})
		require.NoError(t, err)
		require.Zero(t, idle.Status().Live)
		b.start()
		synctest.Wait()
		require.Equal(t, 5003, b.Status().Live)
	})
}

func TestFileIsCompacted(t *testing.T) {
	withHosts(t, func(t *testing.T, a, b, _ *host) {
		for i := range 200 { // the parts add up to more than a megabyte
			a.register(fmt.Sprint("name", i))
			time.Sleep(2 * savePause)
		}
		info, err := os.Stat(b.memory.File)
		require.NoError(t, err)
		require.Less(t, info.Size(), int64(2*fileSlack))
		b.crash()
		b.start()
		require.Equal(t, 202, b.Status().Live)
	})
}

func numberedEntries(origin peer.Name, count int) (entries []Entry) {
	for i := range count {
		addr := netip.AddrFrom4([4]byte{10, byte(origin), byte(origin>>8<<6) | byte(i>>8), byte(i)})
		entries = append(entries, Entry{Hostname: fmt.Sprintf("n%d-%d.weave.local.", origin, i), Origin: origin, Owner: fmt.Sprintf("%064d", i), Addr: addr})
	}
	return entries
}

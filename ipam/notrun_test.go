package ipam_test

import (
	"bytes"
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestRunNotCalled: calls that need Run say so in their error, the log and the status.
func TestRunNotCalled(t *testing.T) {
	for _, bootstrap := range []ipam.Bootstrap{ipam.Consensus(1), ipam.Seed(name(1))} {
		t.Run(bootstrap.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log bytes.Buffer
				a, err := ipam.New(ipam.Config{
					Bus: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: name(1)}), Universe: netip.MustParsePrefix("10.32.0.0/12"),
					Bootstrap: bootstrap, Store: new(ipam.MemStore), Log: slog.New(slog.NewTextHandler(&log, nil)),
				})
				require.NoError(t, err)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				_, err = a.Allocate(ctx, "x", netip.Prefix{})
				require.ErrorIs(t, err, ipam.ErrNotRunning)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorContains(t, err, "Run was not called")
				synctest.Wait()
				require.Contains(t, log.String(), "Run was not called")
				require.Equal(t, "Run was not called", a.Status().NotGiving)
				ended, end := context.WithCancel(t.Context())
				end()
				require.NoError(t, a.Run(ended))
				require.ErrorContains(t, a.Run(ended), "Run was called before")
			})
		})
	}
}

// TestRunNotCalledWithoutStore: an allocator without a store gives out addresses, but no other peer learns of them.
func TestRunNotCalledWithoutStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		a, err := ipam.New(ipam.Config{
			Bus: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: name(1)}), Universe: netip.MustParsePrefix("10.32.0.0/12"),
			Log:   slog.New(slog.NewTextHandler(&log, nil)),
			Store: ipam.NoStore(),
		})
		require.NoError(t, err)
		_, err = a.Allocate(t.Context(), "x", netip.Prefix{})
		require.NoError(t, err)
		time.Sleep(time.Minute)
		synctest.Wait()
		require.Contains(t, log.String(), "Run was not called")
	})
}

// TestStateBeforeRun: the bus runs before the allocator does. What a neighbour sends then counts, as it does not send it again soon.
func TestStateBeforeRun(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{}, func(t *testing.T, w *world) {
		first := w.start(2, consensus(2))
		go func() { _ = first.Prime(t.Context()) }()
		w.pass(time.Second)
		late := &node{name: name(1), carry: w.bus.Node(gossip.Member{Name: name(1)}), done: make(chan error, 1)}
		var err error
		late.Allocator, err = ipam.New(ipam.Config{Bus: late.carry, Universe: w.universe, Bootstrap: ipam.Consensus(2), Store: new(ipam.MemStore)})
		require.NoError(t, err)
		late.carry.Start()
		w.pass(time.Second)
		require.Empty(t, w.bus.Faults())
		ctx, cancel := context.WithCancel(t.Context())
		late.cancel, w.nodes[late.name] = cancel, late
		go func() { late.done <- late.Run(ctx) }()
		_, err = late.Allocate(w.within(time.Second), "x", netip.Prefix{})
		require.NoError(t, err)
	})
}

// sizedBus expects more peers than there are.
type sizedBus struct{ gossip.Bus }

func (sizedBus) ExpectedPeers() int { return 4 }

// TestBusSetsTheQuorum: without Config.Targets the bus tells how many peers have to agree on the first ring.
func TestBusSetsTheQuorum(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, func(c *ipam.Config) { c.Bus = sizedBus{c.Bus} })
		_, err := a.Allocate(w.within(time.Second), "x", netip.Prefix{})
		require.ErrorIs(t, err, ipam.ErrNoRing)
		require.Equal(t, 3, a.Status().Paxos.Quorum)
	})
}

// renamedBus knows that the first host has got another name.
type renamedBus struct{ gossip.Bus }

func (b renamedBus) Member(n peer.Name) (m gossip.Member, ok bool) {
	if m, ok = b.Bus.Member(n); n == name(1) {
		m.Nickname = "renamed"
	}
	return m, ok
}

// TestRenamedHost: a host has its current name, also if other peers tell its former one.
func TestRenamedHost(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.start(1, seed(1, 2))
		b := w.start(2, func(c *ipam.Config) { seed(1, 2)(c); c.Bus = renamedBus{c.Bus} })
		w.pass(time.Minute)
		got, ok, err := b.Find("renamed")
		require.NoError(t, err)
		require.True(t, ok)
		require.Equal(t, name(1), got)
	})
}

package apitest

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

var smallRange = netip.MustParsePrefix("10.32.0.0/29")

// errorOf drops the result of a call.
func errorOf[T any](_ T, err error) error { return err }

// waitingCalls starts the parts on a bus whose other peer is absent, and returns calls that need that peer.
func waitingCalls(t *testing.T, bus gossip.Bus) map[string]func(context.Context) error {
	addrs := must(ipam.New(ipam.Config{Bus: bus, Universe: smallRange, Bootstrap: ipam.Consensus(2), Store: new(ipam.MemStore)}))
	addrs6 := must(ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus, IPv4: addrs, Store: new(ipam.MemStore)}))
	networks := must(network.New(network.Config{Bus: bus, IPAM: addrs}))
	values := must(gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: "values"}))
	guests := must(gossip.NewState(bus, "guests", gossip.Set{"alice"}, gossip.DecodeSet, nil))
	require.NoError(t, values.Set("key", nil))
	runParts(t, addrs.Run, addrs6.Run, networks.Run, values.Run)

	return map[string]func(context.Context) error{
		"Prime":         addrs.Prime,
		"Allocate":      func(ctx context.Context) error { return errorOf(addrs.Allocate(ctx, "a", netip.Prefix{})) },
		"Claim":         func(ctx context.Context) error { return addrs.Claim(ctx, "b", netip.MustParsePrefix("10.32.0.5/29")) },
		"WaitLost":      func(ctx context.Context) error { return addrs.WaitLost(ctx, "a") },
		"Allocate IPv6": func(ctx context.Context) error { return errorOf(addrs6.Allocate(ctx, "a", netip.Prefix{})) },
		"Create":        func(ctx context.Context) error { return errorOf(networks.Create(ctx, network.Network{Name: "shop"})) },
		"ServiceAddr": func(ctx context.Context) error {
			return errorOf(networks.ServiceAddr(ctx, "web.weave.local", smallRange))
		},
		"Map.WaitSync":   values.WaitSync,
		"Map.Flush":      values.Flush,
		"State.WaitSync": guests.WaitSync,
		"State.Flush":    guests.Flush,
	}
}

// expectFailures starts the calls, checks that they wait, and then checks that stop makes them fail with cause.
func expectFailures(t *testing.T, calls map[string]func(context.Context) error, stop func(), cause func() error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()

	results := map[string]chan error{}
	for name, call := range calls {
		result := make(chan error, 1)
		results[name] = result
		go func() { result <- call(ctx) }()
	}
	time.Sleep(time.Minute)
	for name, result := range results {
		require.Empty(t, result, "%s has not waited", name)
	}

	stop()
	synctest.Wait()
	for name, result := range results {
		require.Len(t, result, 1, "%s is still waiting", name)
		for _, err := range []error{<-result, calls[name](ctx)} {
			require.ErrorIs(t, err, gossip.ErrStopped, name)
			require.ErrorIs(t, err, cause(), name)
		}
	}
}

// A sizedBus expects a second peer, and hides all other optional methods.
type sizedBus struct{ gossip.Bus }

func (sizedBus) ExpectedPeers() int { return 2 }

func TestWaitingCallsFailWithTheirBus(t *testing.T) {
	t.Run("port in use", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := meshConfig(meshtest.NewNetwork(time.Millisecond), 2)
			defer must(c.Network.Listen(t.Context(), c.Listen)).Close()
			router := must(mesh.New(c))

			var failure error
			expectFailures(t, waitingCalls(t, router), func() { failure = router.Run(t.Context()) }, func() error { return failure })
		})
	})

	t.Run("wrapped router stops later", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			router := must(mesh.New(meshConfig(meshtest.NewNetwork(time.Millisecond), 2)))
			expectFailures(t, waitingCalls(t, sizedBus{router}), runParts(t, router.Run), func() error { return mesh.ErrClosed })
		})
	})

	t.Run("gossiptest", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			bus, cause := gossiptest.New(gossiptest.Config{}), errors.New("cable cut")
			node := bus.Node(gossip.Member{Name: 1})
			runParts(t, bus.Run)
			expectFailures(t, waitingCalls(t, sizedBus{node}), func() { node.Fail(cause) }, func() error { return cause })
		})
	})
}

func TestRequestsFailWithTheirBus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wires := meshtest.NewNetwork(time.Millisecond)
		_, key, _ := ed25519.GenerateKey(nil)
		public := peer.Key(key.Public().(ed25519.PublicKey))
		config := meshConfig(wires, 1)
		config.Password, config.IdentityKey = []byte("c0c6a3f1d59e47b2"), key
		router := must(mesh.New(config))
		keys := must(keyring.New(keyring.Config{Router: router, Operator: public}))
		client := must(rpc.New(rpc.Config{Bus: router}))

		config = meshConfig(wires, 2)
		config.Password = []byte("c0c6a3f1d59e47b2")
		other := must(mesh.New(config))
		server := must(rpc.New(rpc.Config{Bus: other}))
		rpc.Handle(server, "slow", func(ctx context.Context, _ peer.Name, _ int) (int, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		})

		runParts(t, keys.Run, client.Run, other.Run, server.Run)
		stop := runParts(t, router.Run)
		time.Sleep(10 * time.Second)

		// A rotation waits for an absent recipient, and notices the stop in its next survey.
		recipients := []peer.Identity{{Name: 1, Key: public}, {Name: 3, Key: public}}
		operator := keyring.Operator{Key: key, Cluster: keys}
		expectFailures(t, map[string]func(context.Context) error{
			"Call":   func(ctx context.Context) error { return client.Call(ctx, 2, "slow", 0, nil) },
			"Rotate": func(ctx context.Context) error { return operator.Rotate(ctx, []byte("9d41e07ab3c85f26"), recipients) },
		}, func() { stop(); time.Sleep(2 * time.Second) }, func() error { return mesh.ErrClosed })
	})
}

func TestLocalCallsOutliveTheirBus(t *testing.T) {
	for name, seeds := range map[string][]peer.Name{"half of the range": {1, 2}, "whole range": {1}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := meshConfig(meshtest.NewNetwork(time.Millisecond), 1)
				c.Targets = []string{addrOf(2).String()}
				defer must(c.Network.Listen(t.Context(), c.Listen)).Close()
				router := must(mesh.New(c))
				addrs := must(ipam.New(ipam.Config{Bus: router, Universe: smallRange, Bootstrap: ipam.Seed(seeds...), Store: new(ipam.MemStore)}))
				runParts(t, addrs.Run)
				failure := router.Run(t.Context())
				require.Error(t, failure)

				// The first call also outlasts the wait for a confirmation of the ring.
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				var last netip.Prefix
				for i := range 6 / len(seeds) {
					last = must(addrs.Allocate(ctx, string(rune('a'+i)), netip.Prefix{}))
				}
				require.Empty(t, must(addrs.Verify(ctx, "a")))

				if len(seeds) > 1 {
					require.ErrorIs(t, errorOf(addrs.Allocate(ctx, "extra", netip.Prefix{})), failure)
					require.ErrorIs(t, errorOf(addrs.TakeOver(ctx, 2)), failure)
					return
				}

				time.AfterFunc(time.Minute, func() { _ = addrs.FreeAll(ctx, "f") })
				require.Equal(t, last, must(addrs.Allocate(ctx, "extra", netip.Prefix{})))
			})
		})
	}
}

// The registry waits only for seconds, but its empty list must not pass for the networks of the cluster.
func TestRegistryDoesNotSyncOnFailedBus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := meshConfig(meshtest.NewNetwork(time.Millisecond), 2)
		defer must(c.Network.Listen(t.Context(), c.Listen)).Close()
		router := must(mesh.New(c))
		addrs := must(ipam.New(ipam.Config{Bus: router, Universe: smallRange, Store: new(ipam.MemStore)}))
		networks := must(network.New(network.Config{Bus: router, IPAM: addrs}))
		runParts(t, addrs.Run, networks.Run)

		failure := router.Run(t.Context())
		require.Error(t, failure)
		require.ErrorIs(t, networks.WaitSync(t.Context()), failure)
	})
}

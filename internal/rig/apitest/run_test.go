package apitest

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

const self = peer.Name(1)

type engine interface{ Run(context.Context) error }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func bus() gossip.Bus { return gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self}) }

func router() *mesh.Router {
	return must(mesh.New(mesh.Config{
		Name: self, Network: meshtest.NewNetwork(0).Host(netip.MustParseAddr("10.0.0.1")), Listen: netip.MustParseAddrPort("10.0.0.1:6783"),
	}))
}

// engines are all types with a Run, made of what is in memory.
var engines = map[string]func() engine{
	"dns.Table":      func() engine { return must(dns.New(dns.Config{Bus: bus()})) },
	"gossip.Map":     func() engine { return must(gossip.NewMap(gossip.MapConfig{Bus: bus(), Channel: "kv"})) },
	"gossiptest.Bus": func() engine { return gossiptest.New(gossiptest.Config{}) },
	"ipam.BlockAllocator": func() engine {
		return must(ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus(), Range: netip.MustParsePrefix("fd00::/64"), Store: new(ipam.MemStore)}))
	},
	"ipam.Allocator": func() engine {
		return must(ipam.New(ipam.Config{Bus: bus(), Universe: netip.MustParsePrefix("10.32.0.0/12"), Store: new(ipam.MemStore)}))
	},
	"ipsec.Protector": func() engine { return must(ipsec.New(ipsec.Config{Kernel: ipsectest.NewKernel()})) },
	"mesh.Router":     func() engine { return router() },
	"vswitch.Switch": func() engine {
		return must(vswitch.NewSwitch(vswitch.SwitchConfig{
			Self: self, Overlays: []overlay.Overlay{overlaytest.NewNetwork().Overlay(self, "memory")}, Port: overlaytest.NewPort("tap0"),
		}))
	},
	"sleeve.Overlay": func() engine {
		socket := must(sleevetest.New(1).Listen(netip.MustParseAddrPort("10.0.0.1:6783")))
		return must(sleeve.New(sleeve.Config{Self: self, Socket: socket}))
	},
	"fastdp.Datapath": func() engine {
		return must(fastdp.New(fastdp.Config{Self: self, Forwarder: vswitch.NewForwarder(self), ODP: odp.Config{Dial: odptest.New().Dial}}))
	},
}

// TestRunTwice runs each engine again while it runs, and after it has ended.
func TestRunTwice(t *testing.T) {
	for name, open := range engines {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runTwice(t, open()) })
		})
	}
	t.Run("dnsserver.Server", func(t *testing.T) { // over real sockets
		zone := must(dns.New(dns.Config{Bus: bus()}))
		runTwice(t, must(dnsserver.New(dnsserver.Config{Sockets: must(dnsserver.Listen("127.0.0.1:0")), Zone: zone})))
	})
}

func runTwice(t *testing.T, e engine) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 2)
	for range 2 {
		go func() { done <- e.Run(ctx) }()
	}
	require.ErrorContains(t, <-done, "Run was called before")
	cancel()
	require.NoError(t, <-done)
	require.ErrorContains(t, e.Run(t.Context()), "Run was called before")
}

// TestWrongOrder: components may be added during Run, and calls after it say that it has ended.
func TestWrongOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := router()
		alloc := must(ipam.New(ipam.Config{Bus: r, Universe: netip.MustParsePrefix("10.32.0.0/12"), Store: new(ipam.MemStore)}))
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- r.Run(ctx) }()
		go func() { done <- alloc.Run(ctx) }()
		time.Sleep(time.Second)
		for what, err := range map[string]error{
			"dns":    failure(dns.New(dns.Config{Bus: r})),
			"ipam":   failure(ipam.New(ipam.Config{Bus: r, Universe: netip.MustParsePrefix("fd00::/64"), Store: new(ipam.MemStore)})),
			"gossip": failure(gossip.NewState(r, "set", gossip.Set{}, gossip.DecodeSet, nil)),
		} {
			require.NoError(t, err, what)
		}
		cancel()
		require.NoError(t, <-done)
		require.NoError(t, <-done)
		require.ErrorIs(t, r.WaitPeers(t.Context(), 1), mesh.ErrClosed)
		require.ErrorIs(t, failure(gossip.NewMap(gossip.MapConfig{Bus: r, Channel: "map"})), mesh.ErrClosed)
		require.ErrorIs(t, failure(alloc.Allocate(t.Context(), "x", netip.Prefix{})), ipam.ErrClosed)
	})
}

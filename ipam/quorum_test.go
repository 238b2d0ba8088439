package ipam_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// emptyBus breaks the contract of gossip.SizedBus, as a stub would.
type emptyBus struct{ gossip.Bus }

func (emptyBus) ExpectedPeers() int { return 0 }

// unsizedBus hides the ExpectedPeers method of a bus, as a wrapper that counts messages would.
type unsizedBus struct{ gossip.Bus }

// A peer that took itself for a cluster of one would allocate the same addresses as the other peers.
func TestNewRequiresClusterSize(t *testing.T) {
	for label, c := range map[string]struct {
		configure func(*ipam.Config)
		refused   bool
	}{
		"default":            {configure: func(*ipam.Config) {}, refused: true},
		"explicit default":   {configure: consensus(0), refused: true},
		"no seeds":           {configure: seed(), refused: true},
		"IPv6":               {configure: func(c *ipam.Config) { c.Universe = netip.MustParsePrefix("fd00::/64") }, refused: true},
		"bus expects nobody": {configure: func(c *ipam.Config) { c.Bus = emptyBus{c.Bus} }, refused: true},

		"quorum of one": {configure: consensus(1)},
		"seed":          {configure: seed(1)},
		"observer":      {configure: func(c *ipam.Config) { c.Bootstrap = ipam.Observer() }},
		"manual":        {configure: func(c *ipam.Config) { c.Bootstrap = ipam.Manual() }},
		"no targets":    {configure: func(c *ipam.Config) { c.Targets = func() int { return 0 } }},
		"sized bus":     {configure: func(c *ipam.Config) { c.Bus = sizedBus{c.Bus} }},
		"gossiptest":    {configure: func(c *ipam.Config) { c.Bus = c.Bus.(unsizedBus).Bus }},
	} {
		t.Run(label, func(t *testing.T) {
			node := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: name(1)})
			config := ipam.Config{Bus: unsizedBus{node}, Universe: netip.MustParsePrefix("10.32.0.0/24"), Store: new(ipam.MemStore)}
			c.configure(&config)

			_, err := ipam.New(config)
			if c.refused {
				require.ErrorContains(t, err, "cluster size unknown; set Config.Bootstrap")
			} else {
				require.NoError(t, err)
			}
		})
	}
}

// Two peers allocate before they have met. Without targets, both get the same address, and each
// setting that docs/guides/transport.md lists prevents that.
func TestAllocateBeforeJoin(t *testing.T) {
	for label, c := range map[string]struct {
		first, second func(*ipam.Config)
		duplicate     bool
	}{
		"default":   {duplicate: true},
		"consensus": {first: consensus(2), second: consensus(2)},
		"seed":      {first: seed(1, 2), second: seed(1, 2)},
		"observer":  {first: consensus(1), second: func(c *ipam.Config) { c.Bootstrap = ipam.Observer() }},
		"targets": {
			first:  func(c *ipam.Config) { c.Targets = func() int { return 0 } },
			second: func(c *ipam.Config) { c.Targets = func() int { return 1 } },
		},
	} {
		t.Run(label, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
				w.bus.Partition([]peer.Name{name(1)}, []peer.Name{name(2)})
				a, b := w.start(1, c.first), w.start(2, c.second)
				time.AfterFunc(time.Second, w.bus.Heal)
				errs := make(chan error, 1)
				go func() { _, err := b.Allocate(w.within(time.Minute), "x", netip.Prefix{}); errs <- err }()
				first := w.allocate(a, "x")
				require.NoError(t, <-errs)
				require.Equal(t, c.duplicate, first == w.allocate(b, "x"))
			})
		})
	}
}

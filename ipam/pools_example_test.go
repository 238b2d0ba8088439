package ipam_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// Several address pools can share a bus if each pool has its own channel.
func Example_pools() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	bus := gossiptest.New(gossiptest.Config{})
	node := bus.Node(gossip.Member{Name: 1})
	pool := func(channel, universe string) *ipam.Allocator {
		a, err := ipam.New(ipam.Config{Bus: node, Channel: channel, Universe: netip.MustParsePrefix(universe), Bootstrap: ipam.Consensus(1), Store: new(ipam.MemStore)})
		if err != nil {
			log.Fatal(err)
		}
		go a.Run(ctx)
		return a
	}
	pools := []*ipam.Allocator{pool("pods", "10.32.0.0/16"), pool("services", "10.96.0.0/24")}
	go bus.Run(ctx)

	for _, a := range pools {
		fmt.Println(a.Allocate(ctx, "web", netip.Prefix{}))
	}
	// Output:
	// 10.32.0.1/16 <nil>
	// 10.96.0.1/24 <nil>
}

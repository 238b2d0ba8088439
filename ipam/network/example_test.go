package network_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// This example creates a network on one host, and allocates an address in it on another host. The hosts
// share an in-memory bus. In production, each host passes its mesh.Router as the bus.
func Example() {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	bus := gossiptest.New(gossiptest.Config{})
	newHost := func(self gossip.Member) (*ipam.Allocator, *network.Registry) {
		node := bus.Node(self)
		addrs, err := ipam.New(ipam.Config{Bus: node, Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: ipam.Seed(1, 2), Store: new(ipam.MemStore)})
		if err != nil {
			log.Fatal(err)
		}
		networks, err := network.New(network.Config{Bus: node, IPAM: addrs})
		if err != nil {
			log.Fatal(err)
		}
		running.Go(func() { _ = addrs.Run(ctx) })
		running.Go(func() { _ = networks.Run(ctx) })
		return addrs, networks
	}
	_, networks1 := newHost(gossip.Member{Name: 1, UID: 1, Nickname: "host1"})
	addrs2, networks2 := newHost(gossip.Member{Name: 2, UID: 2, Nickname: "host2"})
	running.Go(func() { _ = bus.Run(ctx) })

	shop, err := networks1.Create(ctx, network.Network{Name: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(shop.Name, shop.Subnet)

	// Create returns the existing network, so every host can call it before it attaches a member.
	same, err := networks2.Create(ctx, network.Network{Name: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	addr, err := addrs2.Allocate(ctx, "db", same.Subnet)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(same.Qualify("db", "weave.local"), shop.Contains(addr.Addr()))

	// Output:
	// shop 10.32.233.0/24
	// db.shop.weave.local. true
}

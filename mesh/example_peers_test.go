package mesh_test

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// One peer watches another peer join, change its metadata and leave, on a simulated network.
func ExampleRouter_WatchPeers() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	network := meshtest.NewNetwork(time.Millisecond)
	start := func(ip string, c mesh.Config) *mesh.Router {
		addr := netip.MustParseAddr(ip)
		c.Name, c.Network, c.Listen = peer.Random(), network.Host(addr), netip.AddrPortFrom(addr, mesh.DefaultPort)
		r, err := mesh.New(c)
		if err != nil {
			panic(err)
		}
		go func() { _ = r.Run(ctx) }()
		return r
	}
	web := start("10.0.0.1", mesh.Config{Nickname: "web"})
	db := start("10.0.0.2", mesh.Config{Nickname: "db", Meta: "replica", Targets: []string{"10.0.0.1"}})

	for e := range web.WatchPeers(ctx) {
		if e.Peer.Name == web.Self().Name {
			continue
		}
		fmt.Println(e.Kind, e.Peer.Nickname, e.Peer.Addrs, e.Peer.Meta)
		var err error
		switch e.Kind {
		case mesh.PeerJoined:
			err = db.SetMeta("primary")
		case mesh.PeerUpdated:
			err = db.Leave(ctx)
		default:
			return
		}
		if err != nil {
			panic(err)
		}
	}
	// Output:
	// join db [10.0.0.2:6783] replica
	// update db [10.0.0.2:6783] primary
	// leave db [10.0.0.2:6783] primary
}

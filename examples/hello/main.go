// Command hello joins the replicas behind a DNS name, greets them, and prints the members. Run it as
// "PASSWORD=$(cat password) hello web.default.svc.cluster.local".
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net/netip"
	"os"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func main() {
	ctx, c := context.Background(), mesh.Config{Password: []byte(os.Getenv("PASSWORD"))}
	flag.StringVar(&c.Nickname, "name", must(os.Hostname()), "unique name of this replica")
	flag.TextVar(&c.Listen, "listen", netip.MustParseAddrPort("[::]:6783"), "address to listen on")
	flag.Parse()
	if len(c.Password) == 0 {
		log.Fatal("PASSWORD is not set; give all replicas the same random password")
	}

	c.Name = peer.FromString(c.Nickname)
	router := must(mesh.New(c))
	topic := must(gossip.OpenTopic(router, "hello", func(_ peer.Name, msg []byte) { fmt.Printf("%s\n", msg) }))
	go router.Run(ctx)
	log.Println(router.JoinPeers(ctx, flag.Args()...)) // after an error, the router keeps trying
	must(0, topic.Publish(ctx, []byte("hello from "+c.Nickname)))
	for e := range router.WatchPeers(ctx) {
		fmt.Println(e.Kind, e.Peer.Nickname)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

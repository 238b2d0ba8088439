package gossip_test

import (
	"context"
	"fmt"
	"log"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// One peer tells the other peers to drop a cache entry. In production, each Bus would be a mesh.Router.
func ExampleTopic() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	bus := gossiptest.New(gossiptest.Config{})
	go bus.Run(ctx)
	open := func(name peer.Name) *gossip.Topic {
		node := bus.Node(gossip.Member{Name: name})
		node.Start()
		topic, err := gossip.OpenTopic(node, "invalidations", func(from peer.Name, key []byte) {
			fmt.Printf("%s has changed %s\n", from, key)
			cancel()
		})
		if err != nil {
			log.Fatal(err)
		}
		return topic
	}
	writer, reader := open(1), open(2)
	defer writer.Close()
	defer reader.Close()

	if err := writer.Publish(ctx, []byte("user/42")); err != nil {
		log.Fatal(err)
	}
	<-ctx.Done()
	// Output: 00:00:00:00:00:01 has changed user/42
}

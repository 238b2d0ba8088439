package rpc_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// One peer calls another. In production, the bus is a mesh.Router.
func Example() {
	bus := gossiptest.New(gossiptest.Config{})
	client, err := rpc.New(rpc.Config{Bus: bus.Node(gossip.Member{Name: 1})})
	if err != nil {
		panic(err)
	}
	server, err := rpc.New(rpc.Config{Bus: bus.Node(gossip.Member{Name: 2})})
	if err != nil {
		panic(err)
	}
	rpc.Handle(server, "upper", func(_ context.Context, _ peer.Name, in string) (string, error) {
		return strings.ToUpper(in), nil
	})

	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() { _ = bus.Run(ctx) })
	wg.Go(func() { _ = server.Run(ctx) })

	var out string
	for errors.Is(client.Call(ctx, 2, "upper", "hello", &out), gossip.ErrUnreachable) {
		time.Sleep(time.Millisecond) // the bus is still starting
	}
	fmt.Println(out)
	// Output: HELLO
}

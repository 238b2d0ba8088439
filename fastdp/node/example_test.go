package node_test

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// This is a complete daemon. It needs root, so the tests only compile it.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	n, err := node.Join(ctx, node.Config{Dir: "/var/lib/agent", Peers: os.Args[1:], Password: os.Getenv("PASSWORD")})
	check(err)
	defer n.Close() // the workloads stay attached

	for _, name := range []string{"shop", "bank"} {
		_, err := n.Parts().Networks.Create(ctx, network.Network{Name: name}) // unless it exists
		if err != nil {
			log.Fatal(errors.Join(err, n.Close())) // if the node has failed, Close returns the cause
		}
	}
	for _, r := range []node.Request{
		{NetNS: "web1", Network: "shop", Service: "web"},
		{NetNS: "db", Network: "shop", Names: []string{"db"}},
		{NetNS: "ledger", Network: "bank", DefaultRoute: true},
	} {
		w, err := n.Attach(ctx, r) // the same addresses after a restart
		check(err)
		log.Println(w.ID, w.Addresses, "nameserver", w.Resolver)
	}
	check(n.Wait(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

package ipam_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"

	"github.com/overweave/overweave/ipam"
)

// This example runs on one host, so it needs no bus. A real program would use a store from OpenStore.
func Example() {
	a, err := ipam.New(ipam.Config{Universe: netip.MustParsePrefix("10.9.0.0/30"), Store: new(ipam.MemStore)})
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	go a.Run(ctx)
	defer a.Close()

	allocate := func(owner string) {
		addr, err := a.AllocatePreferred(ctx, owner, netip.Prefix{}, ipam.Preference{FailIfFull: true})
		switch {
		case errors.Is(err, ipam.ErrExhausted):
			fmt.Println(owner, "finds the pool full")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println(owner, addr)
		}
	}

	allocate("web")
	allocate("db")
	allocate("cache")

	if err := a.FreeAll(ctx, "db"); err != nil {
		log.Fatal(err)
	}
	allocate("cache")
	// Output:
	// web 10.9.0.1/30
	// db 10.9.0.2/30
	// cache finds the pool full
	// cache 10.9.0.2/30
}

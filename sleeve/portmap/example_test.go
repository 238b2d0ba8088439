package portmap_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/signal"

	"github.com/overweave/overweave/sleeve/portmap"
)

// This example keeps UDP port 6783 mapped until the program is interrupted.
func Example() {
	m, err := portmap.New(portmap.Config{Port: 6783, Changed: func(external []netip.AddrPort) {
		fmt.Println("reachable at", external)
	}})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := m.Run(ctx); err != nil {
		log.Print(err)
	}
}

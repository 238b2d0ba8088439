package shortcut_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// This program needs root, and a bridge br0 with the containers and the switch's TAP device as ports.
func Example() {
	subnets := []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}
	s, err := shortcut.New(shortcut.Config{Subnets: func() []netip.Prefix { return subnets }})
	if err != nil {
		log.Fatal(err)
	}
	self := peer.MustParse("0a:00:00:00:00:01")
	d, err := fastdp.New(fastdp.Config{Self: self, Forwarder: vswitch.NewForwarder(self), Bridge: "br0", UserPort: "tap0", Shortcut: s})
	if err != nil {
		log.Fatal(err)
	}
	// Pass d.Overlays() to the switch.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go s.Run(ctx)
	fmt.Println(d.Run(ctx))
}

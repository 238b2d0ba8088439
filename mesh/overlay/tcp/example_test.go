package tcp_test

import (
	"fmt"
	"log"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/overlay/tcp"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

func Example() {
	self := peer.Random()
	overlays := []overlay.Overlay{overlaytest.NewNetwork().Overlay(self, "udp")} // stands in for sleeve
	sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{Self: self, Overlays: append(overlays, tcp.New())})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(sw.Offer())
	// Output: udp tcp
}

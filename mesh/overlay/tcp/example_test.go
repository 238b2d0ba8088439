package tcp_test

import (
	"fmt"
	"log"
	"net/netip"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/tcp"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve"
)

func Example() {
	self := peer.Random()
	socket, err := sleeve.Listen(netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		log.Fatal(err)
	}
	defer socket.Close()
	udp, err := sleeve.New(sleeve.Config{Self: self, Socket: socket})
	if err != nil {
		log.Fatal(err)
	}
	sw, err := overlay.NewSwitch(overlay.SwitchConfig{Self: self, Overlays: append(udp.Overlays(), tcp.New())})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(sw.Offer())
	// Output: sleeve2 sleeve tcp
}

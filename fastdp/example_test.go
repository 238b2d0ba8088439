package fastdp_test

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// A datapath over a kernel in memory; without ODP it is this machine's.
func Example() {
	self := peer.MustParse("0a:00:00:00:00:01")
	d, err := fastdp.New(fastdp.Config{
		Self: self, Forwarder: vswitch.NewForwarder(self), ODP: odp.Config{Dial: odptest.New().Dial},
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- d.Run(ctx) }()
	for _, o := range d.Overlays() {
		fmt.Println(o.Name(), d.Status().MTU)
	}
	cancel()
	fmt.Println(<-done)
	// Output:
	// fastdp2 1376
	// fastdp 1376
	// <nil>
}

// A program chooses the back end by what the kernel offers. This one needs root, and a bridge br0
// with the containers and the switch's TAP device as ports.
func ExampleProbeBridge() {
	self := peer.MustParse("0a:00:00:00:00:01")
	if err := fastdp.ProbeBridge(); err != nil {
		fmt.Println("forwarding in user space:", err)
		return
	}
	d, err := fastdp.New(fastdp.Config{Self: self, Forwarder: vswitch.NewForwarder(self), Bridge: "br0", UserPort: "tap0"})
	if err != nil {
		fmt.Println(err)
		return
	}
	// Pass d.Overlays() to the switch. The tunnels outlive Run until RemoveBridgeTunnels is called.
	fmt.Println(d.Run(context.Background()))
}

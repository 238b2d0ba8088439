package hostnettest_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"syscall"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/mesh/overlay"
)

func Example() {
	ctx := context.Background()
	machine := hostnettest.NewMachine(hostnettest.Config{})
	machine.AddNetNS("web")

	config := hostnet.Config{Peer: overlay.Local{Name: 0x020000000001}} // a daemon uses mesh.Router.Local
	host, err := machine.Open(config)
	if err != nil {
		log.Fatal(err)
	}

	// The first attempt fails, and leaves nothing behind.
	web := hostnet.Attachment{
		Port:      "veth-web",
		NetNS:     "web",
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")},
	}
	machine.FailOnce(hostnettest.OpAttach, syscall.ENOMEM)
	_, err = host.Attach(ctx, web)
	fmt.Println("out of memory:", errors.Is(err, syscall.ENOMEM), "routes:", len(machine.Routes("web")))

	if _, err := host.Attach(ctx, web); err != nil {
		log.Fatal(err)
	}
	for _, route := range machine.Routes("web") {
		fmt.Println(route.Destination, "dev", route.Device)
	}

	// The container keeps its interface while the daemon restarts.
	if err := host.Close(); err != nil {
		log.Fatal(err)
	}
	host, err = machine.Open(config)
	if err != nil {
		log.Fatal(err)
	}
	defer host.Close()

	ports, _ := host.Ports()
	fmt.Println("adopted:", host.Status().Adopted, ports)

	// Output:
	// out of memory: true routes: 0
	// 10.32.0.0/12 dev ethwe
	// 224.0.0.0/4 dev ethwe
	// adopted: true [veth-web]
}

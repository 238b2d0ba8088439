package handover_test

import (
	"fmt"
	"log"
	"net/netip"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/sleeve"
)

// This example keeps the UDP socket of sleeve from one run to the next.
func ExampleOpen() {
	file, err := handover.New() // a daemon inherits the file from its supervisor
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()

	addr := netip.MustParseAddrPort("127.0.0.1:0")
	listen := func() (*sleeve.Socket, error) {
		fmt.Println("opening a new socket")
		return sleeve.Listen(addr)
	}

	for run := range 2 {
		fmt.Println("run", run)
		store, err := handover.Load(file, nil)
		if err != nil {
			log.Fatal(err)
		}

		socket, err := handover.Open(store, "agent sleeve "+addr.String(), sleeve.FileSocket, listen)
		if err != nil {
			log.Fatal(err)
		}
		store.Drop(store.Unclaimed("")...) // the sockets for other settings

		// The port stays bound, and the kernel queues its packets for the next run.
		socket.Close()
		store.Close()
	}
	// Output:
	// run 0
	// opening a new socket
	// run 1
}

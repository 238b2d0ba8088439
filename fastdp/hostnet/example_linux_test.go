package hostnet_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"os/exec"
	"strconv"
	"syscall"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// This example attaches a process in its own network namespace, and detaches it again. It needs root.
func Example() {
	ctx := context.Background()
	host, err := hostnet.Open(hostnet.Config{Peer: overlay.Local{Name: peer.Random()}, Mode: hostnet.ModeBridge})
	if err != nil {
		log.Fatal(err)
	}
	defer host.Close()

	container := exec.Command("sleep", "60")
	container.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := container.Start(); err != nil {
		log.Fatal(err)
	}
	defer container.Process.Kill()

	_, err = host.Attach(ctx, hostnet.Attachment{
		Port:      "veth-web",
		NetNS:     strconv.Itoa(container.Process.Pid),
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")},
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(host.ContainerAddresses())

	if err := host.Detach(ctx, "veth-web"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(host.Ports())
	// Output:
	// map[veth-web:[10.32.0.1/12]] <nil>
	// [] <nil>
}

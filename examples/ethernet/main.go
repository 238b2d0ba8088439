// Command ethernet is a small daemon that joins hosts into an encrypted Ethernet network. Each host gets a unique
// IP address on the device ow0, and answers DNS queries for the names of all hosts there.
//
//	export PASSWORD=$(head -c 24 /dev/urandom | base64) # once; use the same value on all hosts
//	ethernet -name anna             # on the first host, as root
//	ethernet -name ben 192.0.2.1    # with the address of any other host
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/state"
)

var subnet = netip.MustParsePrefix("10.32.0.0/12")

func main() {
	hostname, _ := os.Hostname()
	name := flag.String("name", hostname, "DNS name of this host")
	mode := flag.String("mode", "", "bridged_fastdp, bridged_vxlan, fastdp or bridge (default: the best for this kernel)")
	flag.Parse()
	if os.Getenv("PASSWORD") == "" {
		log.Fatal("PASSWORD is not set; give all hosts the same random password")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	st, err := state.Open(state.Config{Dir: "ethernet-state"})
	check(err)
	defer st.Close()

	router, err := mesh.New(mesh.Config{
		Store: st, Nickname: *name, Targets: flag.Args(), Password: []byte(os.Getenv("PASSWORD")),
		Listen: netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort), Log: slog.Default(),
	})
	check(err)

	host, err := hostnet.Open(hostnet.Config{Peer: router.Local(), Store: st, Bridge: "ow0", Mode: hostnet.Mode(*mode), Log: slog.Default()})
	check(err)
	defer host.Close() // the devices stay, and the kernel keeps forwarding

	carriers := []dataplane.Carrier{tunnels.Carrier{}, dataplane.Sleeve{}} // VXLAN with ESP in the kernel, or else UDP
	check(run(ctx, st, router, host, carriers, serveDNS))
}

// run puts the host on the overlay, and calls serve with its address. It returns when ctx ends or a part fails.
func run(ctx context.Context, st *state.State, router *mesh.Router, host hostnet.Wiring, carriers []dataplane.Carrier, serve service) error {
	if _, err := dataplane.Attach(dataplane.Config{Router: router, Host: host, Carriers: carriers, Log: slog.Default()}); err != nil {
		return err
	}

	alloc, err := ipam.New(ipam.Config{Bus: router, Universe: subnet, Store: st.Addresses, Log: slog.Default()})
	if err != nil {
		return err
	}
	names, err := dns.New(dns.Config{Bus: router, Memory: st.Names, Log: slog.Default()})
	if err != nil {
		return err
	}

	g, parts := errgroup.WithContext(ctx) // stops all parts if one fails
	g.Go(func() error { return router.Run(parts) })
	g.Go(func() error { return alloc.Run(parts) })
	g.Go(func() error { return names.Run(parts) })
	g.Go(func() error {
		addr, err := alloc.Allocate(parts, "host", subnet)
		if err != nil {
			return err
		}
		if err := names.Register(router.Self().Nickname+"."+names.Domain(), "host", addr.Addr()); err != nil {
			return err
		}
		if err := host.Expose(hostnet.Exposure{Addresses: []netip.Prefix{addr}}); err != nil {
			return err
		}
		return serve(parts, addr.Addr(), names)
	})
	return g.Wait()
}

// A service runs at the host's overlay address until its context ends.
type service func(context.Context, netip.Addr, *dns.Table) error

func serveDNS(ctx context.Context, addr netip.Addr, names *dns.Table) error {
	sockets, err := dnsserver.Listen(netip.AddrPortFrom(addr, 53).String())
	if err != nil {
		return err
	}
	server, err := dnsserver.New(dnsserver.Config{Sockets: sockets, Zone: names, AllowClient: subnet.Contains})
	if err != nil {
		return err
	}

	fmt.Println(addr)
	return server.Run(ctx)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

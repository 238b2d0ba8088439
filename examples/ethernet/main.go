// Command ethernet is a small daemon that joins hosts into a private Ethernet network, using
// packages mesh, ipam, dns and sleeve. On each host it creates the device ow0, allocates a unique
// IP address for the device, and answers DNS queries for the names of all hosts at that address.
//
//	export PASSWORD=$(head -c 24 /dev/urandom | base64) # once; use the same value on all hosts
//	ethernet anna             # on the first host, as root
//	ethernet ben 10.0.0.5     # with the address of any other host
//
// Press Ctrl-C to stop the daemon. The host gets the same address when the daemon restarts.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/port"
)

const (
	device = "ow0"
	subnet = "10.32.0.0/12"
	mtu    = 1376 // for an underlay with an MTU of 1500
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: ethernet HOSTNAME [PEER...]")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "ethernet:", err)
		os.Exit(1)
	}
}

// run returns when ctx ends or a part fails, after all parts have ended. What is open at an earlier error ends with the process.
func run(ctx context.Context, host string, peers []string) error {
	password := []byte(os.Getenv("PASSWORD"))
	if len(password) == 0 {
		return errors.New("PASSWORD is not set; give all hosts the same random password")
	}

	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	store, err := ipam.OpenStore("ethernet.db")
	if err != nil {
		return err
	}
	defer store.Close()
	saved, err := store.Load()
	if err != nil {
		return err
	}
	name, _, err := saved.Origin() // addresses belong to a peer name, so it is that of the last run
	if err != nil {
		return err
	}
	if !name.IsValid() {
		name = peer.Random()
	}

	listen := netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort) // TCP for the mesh, and UDP for frames
	tap, err := port.OpenTAP(port.TAPConfig{Name: device, MTU: mtu})
	if err != nil {
		return err
	}
	router, err := mesh.New(mesh.Config{Name: name, Nickname: host, Listen: listen, Targets: peers, Password: password, Log: log})
	if err != nil {
		return err
	}
	_, err = dataplane.Attach(dataplane.Config{Router: router, Host: dataplane.PortHost(tap), Carriers: []dataplane.Carrier{dataplane.Sleeve{}}, Log: log})
	if err != nil {
		return err
	}
	alloc, err := ipam.New(ipam.Config{Bus: router, Universe: netip.MustParsePrefix(subnet), Store: store, Log: log})
	if err != nil {
		return err
	}
	names, err := dns.New(dns.Config{Bus: router, Log: log})
	if err != nil {
		return err
	}

	g, ctx := errgroup.WithContext(ctx) // ends all parts if one fails
	for _, part := range []func(context.Context) error{router.Run, alloc.Run, names.Run} {
		g.Go(func() error { return part(ctx) })
	}
	g.Go(func() error {
		addr, err := alloc.Allocate(ctx, "host", netip.Prefix{})
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		return serve(ctx, host, addr, names)
	})
	return g.Wait()
}

// serve gives the device its address, registers the name of this host, and answers DNS queries until ctx ends.
func serve(ctx context.Context, host string, addr netip.Prefix, names *dns.Table) error {
	link, err := netlink.LinkByName(device)
	if err != nil {
		return err
	}
	ipNet := &net.IPNet{IP: addr.Addr().AsSlice(), Mask: net.CIDRMask(addr.Bits(), 32)}
	if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet}); err != nil {
		return fmt.Errorf("add %s to %s: %w", addr, device, err)
	}
	if err := names.Register(host+"."+names.Domain(), "host", addr.Addr()); err != nil {
		return err
	}
	sockets, err := dnsserver.Listen(netip.AddrPortFrom(addr.Addr(), 53).String())
	if err != nil {
		return err
	}
	server, err := dnsserver.New(dnsserver.Config{
		Sockets: sockets,
		Zone:    names,

		// A machine on the LAN also reaches this address if it uses this host as its gateway.
		AllowClient: addr.Contains,
	})
	if err != nil {
		return err
	}
	fmt.Println(addr.Addr())
	return server.Run(ctx)
}

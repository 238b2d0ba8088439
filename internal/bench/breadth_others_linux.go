package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// The usual size of a cluster.
const (
	usualWorkloads = 30 // on the measured host
	usualPeers     = 2
	usualNames     = 3000
	usualServices  = 200
	usualNetworks  = 10
	usualRoutes    = 5
)

// othersPeer is the name of the peer that stands in for the rest of a cluster.
const othersPeer = peer.Name(0x0a0000010000)

func (in breadthInput) names() []string    { return in.labels("name", usualNames) }
func (in breadthInput) services() []string { return in.labels("service", usualServices) }
func (in breadthInput) networks() []string { return in.labels("net", usualNetworks) }

// aboutCluster describes what the others announce.
func (in breadthInput) aboutCluster() string {
	return fmt.Sprintf("%d names, %d services, %d networks, %d routes",
		in.count(usualNames), in.count(usualServices), in.count(usualNetworks), in.count(usualRoutes))
}

func qualified(label string) string { return label + "." + dns.DefaultDomain }

// othersConfig configures a peer without workloads, which runs the same engines as a daemon.
type othersConfig struct {
	Input    breadthInput
	Listen   string
	Target   string // the peer that has the address range; empty makes this peer found the cluster
	Operator peer.Key
}

// runOthers runs the peer in a child process, and tells the parent when everything is announced.
func runOthers(ctx context.Context, c othersConfig) (err error) {
	var g group
	defer g.close(&err)
	if err := g.startOthers(ctx, c); err != nil {
		return err
	}

	err = say(struct{}{})
	<-ctx.Done()
	return err
}

// startOthers starts a peer that announces the names, services, networks and routes of a whole cluster.
// It returns when everything is announced.
func (g *group) startOthers(ctx context.Context, c othersConfig) error {
	engines, err := g.startEngines(ctx, othersPeer, c)
	if err != nil {
		return err
	}
	if err := fillRegistry(ctx, c.Input, engines.IPAM, engines.Networks); err != nil {
		return err
	}
	return fillNames(ctx, c.Input, engines.IPAM, engines.Names)
}

// startEngines starts a peer that announces nothing yet.
func (g *group) startEngines(ctx context.Context, name peer.Name, c othersConfig) (*compose.Engines, error) {
	sockets, err := compose.Listen(nil, c.Listen)
	if err != nil {
		return nil, err
	}
	router, err := compose.NewRouter(sockets, mesh.Config{Name: name, Targets: strings.Fields(c.Target), Password: []byte(benchPassword)})
	if err != nil {
		return nil, err
	}

	plane := dataplane.Config{Router: router, Relay: true, Log: slog.New(slog.DiscardHandler)}
	engines, err := compose.New(plane, compose.Underlay{Sockets: sockets})
	if err != nil {
		return nil, err
	}
	pool := ipam.Config{Universe: netip.MustParsePrefix(scaleRange), Bootstrap: ipam.Observer()}
	if c.Target == "" {
		pool.Bootstrap = ipam.Seed(name)
	}
	if err := engines.AddControlPlane(compose.Config{IPAM: pool}); err != nil {
		return nil, err
	}

	// The engines must stop together, because the router waits for the other engines to finish.
	ctx, cancel := context.WithCancel(ctx)
	err = g.answerDaemons(ctx, router, c.Operator)
	engines.Start(func(_ string, run func(context.Context) error) { g.run(ctx, run) })
	g.add(func() error {
		engines.SkipDrain()
		cancel()
		return nil
	})
	return engines, err
}

// answerDaemons responds to the calls that daemons send to every host, mostly with a refusal. A silent
// peer would make each such command wait for its timeout.
func (g *group) answerDaemons(ctx context.Context, router *mesh.Router, operator peer.Key) error {
	orders, err := keyring.New(keyring.Config{Router: router, Operator: operator})
	if err != nil {
		return err
	}
	g.run(ctx, orders.Run)

	for _, channel := range []string{"overweave-node", "overweave-absent", "weaver-rpc", "weaver-flows"} {
		calls, err := rpc.New(rpc.Config{Bus: router, Channel: channel})
		if err != nil {
			return err
		}

		// A backup fails without the part of every host. The part of this host is empty.
		rpc.Handle(calls, "export", func(context.Context, peer.Name, string) (struct{}, error) { return struct{}{}, nil })
		g.run(ctx, calls.Run)
	}
	return nil
}

// fillNames registers the cluster's names, each with an address and an owner of its own.
func fillNames(ctx context.Context, in breadthInput, addresses *ipam.Allocator, table *dns.Table) error {
	for i, name := range in.names() {
		owner := fmt.Sprintf("%064x", i) // as long as the ID of a Docker container
		addr, err := addresses.Allocate(ctx, owner, netip.Prefix{})
		if err != nil {
			return err
		}
		if err := table.Register(qualified(name), owner, addr.Addr()); err != nil {
			return err
		}
	}
	return nil
}

// fillRegistry announces the cluster's networks, services and routes. The services and the routes are
// in the default network, where they concern the most workloads.
func fillRegistry(ctx context.Context, in breadthInput, addresses *ipam.Allocator, registry *network.Registry) error {
	for _, name := range in.networks() {
		if _, err := registry.Create(ctx, network.Network{Name: name}); err != nil {
			return err
		}
	}

	var backends []network.Backend
	for _, service := range in.services() {
		addr, err := addresses.Allocate(ctx, service, netip.Prefix{})
		if err != nil {
			return err
		}
		backends = append(backends, network.Backend{Service: qualified(service), Addr: addr})
	}
	registry.SetBackends(backends)

	offers := make([]network.Offer, in.count(usualRoutes))
	for i := range offers {
		offers[i].Prefix = netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 20, byte(i), 0}), 24)
		offers[i].Via = backends[0].Addr
	}
	if err := registry.SetOffers(offers); err != nil {
		return err
	}

	return poll(ctx, func() (bool, error) { return usableServices(registry.Services()) >= len(backends), nil })
}

// usableServices counts the services that have a virtual address and a backend.
func usableServices(services []network.Service) (count int) {
	for _, s := range services {
		if len(s.Addrs) > 0 && len(s.Backends) > 0 {
			count++
		}
	}
	return count
}

// checkCluster returns an error if a peer knows less than what startOthers announces.
func (in breadthInput) checkCluster(names, services, networks, routes int) error {
	tooFewNames := names < in.count(usualNames) || services < in.count(usualServices)
	if tooFewNames || networks < in.count(usualNetworks) || routes < in.count(usualRoutes) {
		return fmt.Errorf("only %d names, %d services, %d networks and %d routes have arrived", names, services, networks, routes)
	}
	return nil
}

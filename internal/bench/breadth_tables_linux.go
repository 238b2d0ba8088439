package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam/network"
)

const (
	// othersAddr is where the rest of the cluster listens in the namespace of a fixture.
	othersAddr = "127.0.0.1:7000"
	// usualCrowd is the number of addresses of the name "crowd".
	usualCrowd = 50
)

// A tablesFixture is a peer with the replicated tables of a cluster: its registry and its names.
type tablesFixture struct {
	inputs
	*compose.Engines
	server   *dnsserver.Server
	own      netip.Prefix // an address of this peer
	entries  []dns.Entry
	labels   []string
	services []network.Service
	networks []network.Network
}

func (f *tablesFixture) about() string {
	return fmt.Sprintf("network, dns and dnsserver: %s, a name with %d addresses", f.in.aboutCluster(), f.in.count(usualCrowd))
}

func (f *tablesFixture) calls(ctx context.Context) []call {
	return slices.Concat(f.registryCalls(ctx), f.nameCalls())
}

func (f *tablesFixture) registryCalls(ctx context.Context) []call {
	service := func() network.Service { return pick(f.random, f.services) }
	setBackends := func(backends ...network.Backend) error {
		f.Networks.SetBackends(backends)
		return nil
	}

	return []call{
		{item("network.Registry.Lookup"), func() error { return errorOf(f.Networks.Lookup(ctx, pick(f.random, f.networks).Name)) }},
		{item("network.Registry.Containing"), func() error { return found(f.Networks.Containing(pick(f.random, f.networks).Subnet.Addr())) }},
		{item("network.Registry.Check"), func() error { return f.Networks.Check(pick(f.random, f.networks).ID) }},
		{item("network.Registry.ServiceOf"), func() error { return found(f.Networks.ServiceOf(service().Addrs[0])) }},
		{item("network.Registry.ServiceAddr"), func() error { return errorOf(f.Networks.ServiceAddr(ctx, service().Name, f.own.Masked())) }},
		{item("network.Registry.View and Lookup"), func() error { return found(f.Networks.View(f.Names, f.own).Lookup(pick(f.random, f.entries).Hostname)) }},
		{item("network.Registry.WithServices and Lookup"), func() error { return found(f.Networks.WithServices(f.Names, f.own).Lookup(service().Name)) }},
		{listing("network.Registry.List"), value(func() any { return f.Networks.List() })},
		{listing("network.Registry.Services"), value(func() any { return f.Networks.Services() })},
		{listing("network.Registry.Routes"), value(func() any { return f.Networks.Routes() })},
		{listing("network.Registry.Status"), value(func() any { return f.Networks.Status() })},
		{item("network.Registry.SetBackends, one and none"), paced(
			func() error { return setBackends(network.Backend{Service: service().Name, Addr: f.own}) },
			func() error { return setBackends() })},
		{item("network.Registry.SetOffers, one and none"), paced(
			func() error {
				return f.Networks.SetOffers([]network.Offer{{Prefix: netip.MustParsePrefix("192.168.7.0/24"), Via: f.own}})
			},
			func() error { return f.Networks.SetOffers(nil) })},
		{item("network.Registry.Create and Remove"), paced(
			func() error { return errorOf(f.Networks.Create(ctx, network.Network{Name: "job"})) },
			func() error { return f.Networks.Remove(ctx, "job") })},
	}
}

func (f *tablesFixture) nameCalls() []call {
	entry := func() dns.Entry { return pick(f.random, f.entries) }

	return []call{
		{item("dns.Table.Lookup"), func() error { return found(f.Names.Lookup(entry().Hostname)) }},
		{item("dns.Table.Reverse"), func() error { return found(f.Names.Reverse(entry().Addr)) }},
		{item("dns.Table.EntriesOf"), value(func() any { return f.Names.EntriesOf(entry().Hostname) })},
		{listing("dns.Table.Entries"), value(func() any { return f.Names.Entries() })},
		{item("dns.Table.Status"), value(func() any { return f.Names.Status() })},
		{item("dns.Table.Register and Unregister"), func() error {
			err := f.Names.Register(qualified("new"), "new", f.own.Addr())
			return errors.Join(err, found(0, f.Names.Unregister(dns.Match{Owner: "new"}) == 1))
		}},
		{item("dnsserver.Server.Answer"), func() error { return f.answer(pick(f.random, f.labels)) }},
		{item("dnsserver.Server.Answer, many addresses"), func() error { return f.answer("crowd") }},
	}
}

// answer lets the server answer a query over UDP, whose response has a limited size.
func (f *tablesFixture) answer(label string) error {
	query, err := addressQuery(label)
	if err != nil {
		return err
	}
	return checkAnswer(f.server.Answer(query, "udp", netip.IPv6Loopback()))
}

func (f *tablesFixture) open(ctx context.Context, g *group, _ string) (err error) {
	if err := g.startOthers(ctx, othersConfig{Input: f.in, Listen: othersAddr}); err != nil {
		return err
	}
	if f.Engines, err = g.startEngines(ctx, hostPeer(0), othersConfig{Listen: "127.0.0.1:0", Target: othersAddr}); err != nil {
		return err
	}
	if f.own, err = f.IPAM.Allocate(ctx, "own", netip.Prefix{}); err != nil {
		return err
	}
	if err := f.in.awaitTables(ctx, f.Names, f.Networks); err != nil {
		return err
	}

	f.labels = f.in.names()
	f.entries = f.Names.Entries()
	f.services = f.Networks.Services()
	f.networks = f.Networks.List()

	for i, e := range f.entries[:f.in.count(usualCrowd)] {
		if err := f.Names.Register(qualified("crowd"), fmt.Sprint("crowd", i), e.Addr); err != nil {
			return err
		}
	}

	f.server, err = dnsserver.New(dnsserver.Config{
		Zone:      f.Names,
		View:      func(netip.Addr) dnsserver.Zone { return f.Networks.View(f.Names, f.own) },
		Addresses: func() ([]netip.AddrPort, error) { return nil, nil }, // Answer needs no socket
	})
	return err
}

// awaitTables waits until the tables of a peer have everything that startOthers announces.
func (in breadthInput) awaitTables(ctx context.Context, names *dns.Table, registry *network.Registry) error {
	return poll(ctx, func() (bool, error) {
		err := in.checkCluster(names.Status().Live, usableServices(registry.Services()), len(registry.List()), len(registry.Routes()))
		return err == nil, err
	})
}

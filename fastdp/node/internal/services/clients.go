// Package services keeps the state that is derived from the records of workloads:
// [Names] their DNS records, [Clients] their backends, routes and leases, and [Gateways] the addresses
// at which they reach their host. Each type is told about every changed record, and never asks for one.
package services

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/index"
	"github.com/overweave/overweave/internal/compose/distance"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/ipam/network"
)

// ClientsConfig configures Clients.
type ClientsConfig struct {
	Machine  *machine.Machine
	Registry *network.Registry // nil if there are no IPv4 addresses
	Range    netip.Prefix      // of the IPv4 allocator
	NoRoutes bool              // see node.Settings

	// HostRouting returns the host's routes outside the overlay.
	HostRouting func() (device.HostRouting, error)

	Terms nodeext.Terms
	Log   *slog.Logger
}

// Clients announces the workloads that are backends, and makes every container a client of the services
// in its subnets and of the routes in its network. It is safe for concurrent use.
type Clients struct {
	cfg      ClientsConfig
	registry *network.Registry
	rules    machine.Rules

	mu       sync.Mutex
	services map[netip.Prefix]nsrules.Services // by subnet; nil until the registry has reported the services
	routes   map[string][]network.Route        // by network ID
	lan      []netip.Prefix                    // the last result of readLAN
	meter    *distance.Meter                   // nil unless clients prefer near backends
	choices  map[netip.Prefix]choice           // by subnet; see choiceIn

	clients     map[string]workload.Record // the records for which isClient is true, by ID
	backends    map[string][]network.Backend
	bySubnet    index.Index[netip.Prefix]
	byNamespace index.Index[namespace.Identity]
}

// NewClients returns a Clients without any workload.
func NewClients(c ClientsConfig) *Clients {
	return &Clients{
		cfg:         c,
		registry:    c.Registry,
		rules:       c.Machine.Rules,
		choices:     map[netip.Prefix]choice{},
		clients:     map[string]workload.Record{},
		backends:    map[string][]network.Backend{},
		bySubnet:    index.Index[netip.Prefix]{},
		byNamespace: index.Index[namespace.Identity]{},
	}
}

// Load is like Set for all records of previous runs.
func (s *Clients) Load(records []workload.Record) {
	if s.registry == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	s.readRoutes(true)
	for _, att := range records {
		s.replace(att)
	}
	s.announce()

	// Starting with the stored services saves a second visit to each namespace. Without any, the state
	// file may have been lost, so the namespaces keep their rules until the registry reports a service.
	if stored := s.registry.Services(); len(stored) > 0 {
		s.services = groupBySubnet(stored)
		clear(s.choices)
	}
	for id := range s.byNamespace {
		s.apply(id)
	}
}

func groupBySubnet(list []network.Service) map[netip.Prefix]nsrules.Services {
	services := map[netip.Prefix]nsrules.Services{}
	for _, service := range list {
		if services[service.Subnet] == nil {
			services[service.Subnet] = nsrules.Services{}
		}
		for _, addr := range service.Addrs {
			services[service.Subnet][addr] = service.Backends
		}
	}
	return services
}

// SetServices implements network.Config.OnServices. It waits for the clients, because DNS may return a new virtual
// address as soon as the call has returned.
func (s *Clients) SetServices(list []network.Service) {
	services := groupBySubnet(list)
	s.mu.Lock()
	first := s.services == nil
	s.services = services
	changed := s.chooseAgain(first)
	s.mu.Unlock()

	s.rules.Settle(changed...)
}

// Set brings the backends and the rules of one workload up to date with its record. It does not wait for
// the namespace.
func (s *Clients) Set(att workload.Record) {
	if s.registry == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	before := s.clients[att.ID]
	backends := s.backends[att.ID]
	s.replace(att)
	if !slices.Equal(backends, s.backends[att.ID]) {
		s.announce()
	}

	s.apply(att.Namespace)
	if before.Namespace != att.Namespace {
		s.apply(before.Namespace)
	}
}

// Suspend makes the engine drop its cached state for a namespace that is about to get an interface.
// The engine leaves the namespace alone until Set or resume is called.
func (s *Clients) Suspend(id namespace.Identity) (resume func()) {
	s.rules.Forget(id)

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.apply(id)
	}
}

// replace adds, replaces or removes a client. The caller must hold s.mu.
func (s *Clients) replace(att workload.Record) {
	s.reindex(s.clients[att.ID], false)
	delete(s.clients, att.ID)
	delete(s.backends, att.ID)
	if !isClient(att) {
		return
	}

	s.reindex(att, true)
	s.clients[att.ID] = att
	if backends := s.backendsOf(att); len(backends) > 0 {
		s.backends[att.ID] = backends
	}
}

func (s *Clients) reindex(att workload.Record, member bool) {
	s.byNamespace.Set(att.Namespace, att.ID, member)
	for _, addr := range att.Addresses {
		s.bySubnet.Set(addr.Masked(), att.ID, member)
	}
}

// announce passes all backends to the registry, because a peer has one record for them. The caller must hold s.mu.
func (s *Clients) announce() {
	var all []network.Backend
	for _, id := range slices.Sorted(maps.Keys(s.backends)) {
		all = append(all, s.backends[id]...)
	}
	s.registry.SetBackends(all)
}

// apply passes the clients in a namespace to the engine. The caller must hold s.mu.
func (s *Clients) apply(ns namespace.Identity) {
	if ns.IsZero() {
		return
	}
	var clients []nsrules.Client
	for _, id := range s.byNamespace[ns] {
		att := s.clients[id]
		if !s.cfg.Machine.Resides(att) { // the reconciler has not noticed yet that the namespace is gone
			continue
		}
		// A client without routes loses the routes of an earlier attachment.
		client := nsrules.Client{Namespace: att.Ref(), KeepServices: s.services == nil, Services: nsrules.Services{}, Distant: nsrules.Services{}}
		client.Routes = s.routesOf(att, s.routes[att.NetworkID])
		if len(client.Routes) > 0 {
			client.LAN = s.lan
		}

		// Without nftables, DNS returns the backends' addresses instead.
		if s.cfg.Machine.NoNFTables == nil {
			for _, addr := range att.Addresses {
				chosen := s.choiceIn(addr.Masked())
				maps.Copy(client.Services, chosen.used)
				maps.Copy(client.Distant, chosen.distant)
			}
		}
		clients = append(clients, client)
	}
	s.rules.Update(ns, clients)
}

// isClient reports whether the namespace of an attachment gets rules. While the hooks decide, it gets rules only to
// confine it to an exit gateway, so that a refusal leaves the namespace as it was.
func isClient(att workload.Record) bool {
	if att.Phase == workload.Pending {
		return att.Routes == workload.ExitRoutes
	}
	return att.Phase == workload.Running
}

// balanced reports whether a backend with an address gets a virtual address. Otherwise it has only its DNS records.
func (s *Clients) balanced(addr netip.Prefix) bool {
	return overlayip.HasVirtualAddresses(addr, s.cfg.Range)
}

func (s *Clients) backendsOf(att workload.Record) (list []network.Backend) {
	for _, addr := range att.Addresses {
		if !s.balanced(addr) {
			continue
		}
		for _, user := range users(att) {
			if user.Service != "" {
				list = append(list, network.Backend{Service: user.Service, Addr: addr, NotReady: user.Health != ""})
			}
		}
	}
	return list
}

// Await is like Set, but waits for the rules in the namespace. It fails only if the workload has asked
// for an exit gateway, because it could otherwise use its host's uplink.
func (s *Clients) Await(ctx context.Context, att workload.Record) error {
	exit := att.Routes == workload.ExitRoutes
	s.refreshRoutes(exit) // the registry may have a route that RefreshRoutes is about to pass on
	s.Set(att)

	err := s.rules.Wait(ctx, att.Namespace)
	switch {
	case !exit || !isClient(att):
		return nil // the engine retries, and Faults reports the error
	case s.registry == nil:
		return workload.NeedsRange("routes", s.cfg.Terms)
	}
	return err
}

// Faults returns why some namespaces lack their rules.
func (s *Clients) Faults() (err error) {
	for _, st := range s.rules.Status() {
		err = errors.Join(err, st.Err)
	}
	return err
}

// Allocate allocates the virtual addresses that a service needs for a backend with the addresses. It does
// nothing if service is empty.
func (s *Clients) Allocate(ctx context.Context, service string, addrs []netip.Prefix) error {
	if service == "" {
		return nil
	}
	if s.registry == nil {
		return workload.NeedsRange("services", s.cfg.Terms)
	}

	for _, addr := range addrs {
		if !s.balanced(addr) {
			s.cfg.Log.Warn("service has no virtual address outside the address range", "service", service, "subnet", addr.Masked())
			continue
		}
		if _, err := s.registry.ServiceAddr(ctx, service, addr); err != nil {
			return err
		}
	}
	return nil
}

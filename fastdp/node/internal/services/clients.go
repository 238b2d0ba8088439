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
	reported bool                              // the registry has reported the services
	services map[netip.Prefix]nsrules.Services // by subnet
	virtual  map[serviceID][]netip.Addr        // the addresses of each service
	users    map[virtualID][]network.Service   // the services that have each address, in the order of their names
	routes   map[string][]network.Route        // by network ID
	lan      []netip.Prefix                    // the last result of readLAN
	meter    *distance.Meter                   // nil unless clients prefer near backends
	choices  map[netip.Prefix]nsrules.Services // by subnet; see choiceIn

	clients     map[string]workload.Record // the records for which isClient is true, by ID
	backends    map[network.Backend]int    // with the number of their users among the clients
	bySubnet    index.Index[netip.Prefix]
	byNamespace index.Index[namespace.Identity]
}

// NewClients returns a Clients without any workload.
func NewClients(c ClientsConfig) *Clients {
	return &Clients{
		cfg:         c,
		registry:    c.Registry,
		rules:       c.Machine.Rules,
		services:    map[netip.Prefix]nsrules.Services{},
		virtual:     map[serviceID][]netip.Addr{},
		users:       map[virtualID][]network.Service{},
		choices:     map[netip.Prefix]nsrules.Services{},
		clients:     map[string]workload.Record{},
		backends:    map[network.Backend]int{},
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
	s.registry.SetBackends(slices.Collect(maps.Keys(s.backends)))

	// Starting with the stored services saves a second visit to each namespace. Without any, the state
	// file may have been lost, so the namespaces keep their rules until the registry reports a service.
	if stored := s.registry.Services(); len(stored) > 0 && !s.reported {
		s.changeServices(stored, nil)
		s.reported = true
	}
	for id := range s.byNamespace {
		s.apply(id)
	}
}

// ChangeServices implements network.Config.OnServices. It waits for the clients, because DNS may return a new virtual
// address as soon as the call has returned.
func (s *Clients) ChangeServices(changed, removed []network.Service) {
	s.mu.Lock()
	subnets := s.changeServices(changed, removed)
	if !s.reported {
		subnets = slices.Collect(maps.Keys(s.bySubnet))
		s.reported = true
	}
	updated := s.applyIn(subnets)
	s.mu.Unlock()

	s.rules.Settle(updated...)
}

// changeServices updates s.services, and returns the subnets whose clients need other rules. The caller must hold s.mu.
func (s *Clients) changeServices(changed, removed []network.Service) (subnets []netip.Prefix) {
	before := map[netip.Prefix]nsrules.Services{}
	for _, service := range slices.Concat(changed, removed) {
		if _, seen := before[service.Subnet]; !seen && len(s.bySubnet[service.Subnet]) > 0 {
			before[service.Subnet] = s.choiceIn(service.Subnet)
		}
	}

	for _, service := range removed {
		service.Addrs = nil
		s.setService(service)
	}
	for _, service := range changed {
		s.setService(service)
	}

	for subnet, choice := range before {
		if !choice.Equal(s.choiceIn(subnet)) {
			subnets = append(subnets, subnet)
		}
	}
	slices.SortFunc(subnets, netip.Prefix.Compare)
	return subnets
}

// applyIn passes the clients in some subnets to the engine, and returns their namespaces. The caller must hold s.mu.
func (s *Clients) applyIn(subnets []netip.Prefix) (updated []namespace.Identity) {
	for _, subnet := range subnets {
		for _, id := range s.bySubnet[subnet] {
			updated = append(updated, s.clients[id].Namespace)
			s.apply(s.clients[id].Namespace)
		}
	}
	return updated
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
	if removed, added := s.replace(att); len(removed)+len(added) > 0 {
		s.registry.ChangeBackends(removed, added)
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

// replace adds, replaces or removes a client, and returns how the host's backends have changed. The
// caller must hold s.mu.
func (s *Clients) replace(att workload.Record) (removed, added []network.Backend) {
	before := s.clients[att.ID]
	s.reindex(before, false)
	delete(s.clients, att.ID)

	if isClient(att) {
		s.reindex(att, true)
		s.clients[att.ID] = att
		for _, b := range s.backendsOf(att) {
			s.backends[b]++
			if s.backends[b] == 1 {
				added = append(added, b)
			}
		}
	}

	for _, b := range s.backendsOf(before) {
		s.backends[b]--
		if s.backends[b] == 0 {
			delete(s.backends, b)
			removed = append(removed, b)
		}
	}

	// The backends in a subnet without clients must not be measured any longer.
	for _, addr := range before.Addresses {
		if len(s.bySubnet[addr.Masked()]) == 0 {
			delete(s.choices, addr.Masked())
		}
	}
	return removed, added
}

func (s *Clients) reindex(att workload.Record, member bool) {
	s.byNamespace.Set(att.Namespace, att.ID, member)
	for _, addr := range att.Addresses {
		s.bySubnet.Set(addr.Masked(), att.ID, member)
	}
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
		client := nsrules.Client{Namespace: att.Ref(), KeepServices: !s.reported}
		client.Routes = s.routesOf(att, s.routes[att.NetworkID])
		if len(client.Routes) > 0 {
			client.LAN = s.lan
		}

		// Without nftables, DNS returns the backends' addresses instead.
		if s.cfg.Machine.NoNFTables == nil {
			for _, addr := range att.Addresses {
				client.Services = client.Services.Union(s.choiceIn(addr.Masked()))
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
	if exit || s.lacksRoutes(att) {
		s.refreshRoutes(exit)
	}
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

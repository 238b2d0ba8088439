package attach

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/nsrules"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/ipam/network"
)

// Services announces the attachments that are backends, and makes every container a client of the services
// in its subnets and of the routes in its network. It is safe for concurrent use.
type Services struct {
	m        *Manager
	registry *network.Registry // nil if there are no IPv4 addresses
	rules    machine.Rules

	mu       sync.Mutex
	services map[netip.Prefix]nsrules.Services // by subnet; nil until the registry has reported the services
	routes   map[string][]network.Route        // by network ID
	lan      []netip.Prefix                    // the last result of readLAN

	clients     map[string]store.Attachment // the records for which isClient is true and the interface exists, by ID
	backends    map[string][]network.Backend
	bySubnet    index[netip.Prefix]
	byNamespace index[namespace.Identity]
}

func newServices(m *Manager) *Services {
	return &Services{
		m: m, registry: m.cfg.Networks, rules: m.machine.Rules, clients: map[string]store.Attachment{},
		backends: map[string][]network.Backend{}, bySubnet: index[netip.Prefix]{}, byNamespace: index[namespace.Identity]{},
	}
}

// load adds the attachments of previous runs whose interfaces exist.
func (s *Services) load(present []store.Attachment) {
	if s.registry == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readRoutes(true)
	for _, att := range present {
		if isClient(att) {
			s.replace(att.ID, att)
		}
	}
	s.announce()
	// Starting with the stored services saves a second visit to each namespace. Without any, the state
	// file may have been lost, so the namespaces keep their rules until the registry reports a service.
	if stored := s.registry.Services(); len(stored) > 0 {
		s.services = groupBySubnet(stored)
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

// Set implements network.Config.OnServices. It waits for the clients, because DNS may return a new virtual address
// as soon as Set has returned.
func (s *Services) Set(list []network.Service) {
	services := groupBySubnet(list)
	s.mu.Lock()
	before := s.services
	s.services = services
	var changed []namespace.Identity
	for subnet, ids := range s.bySubnet {
		if before == nil || !maps.EqualFunc(before[subnet], services[subnet], slices.Equal) {
			for _, id := range ids {
				changed = append(changed, s.clients[id].Namespace)
				s.apply(s.clients[id].Namespace)
			}
		}
	}
	s.mu.Unlock()
	s.rules.Settle(changed...)
}

// Refresh brings the backends and the rules of one attachment up to date with its record and its interface. It does
// not wait for the namespace.
func (s *Services) Refresh(id string) {
	if s.registry == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	att, known := s.m.Get(id)
	before, backends := s.clients[id], s.backends[id]
	if known && isClient(att) && s.m.machine.Present(att) {
		s.replace(id, att)
	} else {
		s.replace(id, store.Attachment{})
	}
	if !slices.Equal(backends, s.backends[id]) {
		s.announce()
	}
	s.apply(att.Namespace)
	if before.Namespace != att.Namespace {
		s.apply(before.Namespace)
	}
}

// resume ends the suspension of a namespace's updates that Rules.Forget has started.
func (s *Services) resume(id namespace.Identity) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.apply(id)
}

// lacks reports whether an attachment whose interface exists still has to become a client.
func (s *Services) lacks(att store.Attachment) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, known := s.clients[att.ID]
	return s.registry != nil && isClient(att) && !known
}

// replace replaces the record of a client, or removes the client if att is zero. The caller must hold s.mu.
func (s *Services) replace(id string, att store.Attachment) {
	old := s.clients[id]
	s.byNamespace.remove(old.Namespace, id)
	for _, addr := range old.Addresses {
		s.bySubnet.remove(addr.Masked(), id)
	}
	delete(s.clients, id)
	delete(s.backends, id)
	if att.ID == "" {
		return
	}
	s.clients[id] = att
	s.byNamespace.add(att.Namespace, id)
	for _, addr := range att.Addresses {
		s.bySubnet.add(addr.Masked(), id)
	}
	if backends := s.backendsOf(att); len(backends) > 0 && !s.m.Networks.isCutOff(att) {
		s.backends[id] = backends
	}
}

// announce passes all backends to the registry, because a peer has one record for them. The caller must hold s.mu.
func (s *Services) announce() {
	var all []network.Backend
	for _, id := range slices.Sorted(maps.Keys(s.backends)) {
		all = append(all, s.backends[id]...)
	}
	s.registry.SetBackends(all)
}

// apply passes the clients in a namespace to the engine. The caller must hold s.mu.
func (s *Services) apply(ns namespace.Identity) {
	if ns.IsZero() {
		return
	}
	var clients []nsrules.Client
	for _, id := range s.byNamespace[ns] {
		att := s.clients[id]
		if !s.m.resides(att) { // the reconciler has not noticed yet that the namespace is gone
			continue
		}
		// A client without routes loses the routes of an earlier attachment.
		client := nsrules.Client{Namespace: att.Ref(), KeepServices: s.services == nil, Services: nsrules.Services{}}
		client.Routes = s.routesOf(att, s.routes[att.NetworkID])
		if len(client.Routes) > 0 {
			client.LAN = s.lan
		}
		for _, addr := range att.Addresses {
			maps.Copy(client.Services, s.services[addr.Masked()])
		}
		clients = append(clients, client)
	}
	s.rules.Update(ns, clients)
}

// isClient reports whether the namespace of an attachment gets rules. While the hooks decide, it gets rules only to
// confine it to an exit gateway, so that a refusal leaves the namespace as it was.
func isClient(att store.Attachment) bool { return !att.Pending || att.Routes == ExitRoutes }

// balanced reports whether a backend with an address gets a virtual address. Otherwise it has only its DNS records.
func (s *Services) balanced(addr netip.Prefix) bool {
	return overlayip.HasVirtualAddresses(addr, s.m.cfg.Range)
}

func (s *Services) backendsOf(att store.Attachment) (list []network.Backend) {
	for _, addr := range att.Addresses {
		if !s.balanced(addr) {
			continue
		}
		for _, user := range users(att) {
			if user.Service != "" && !att.Pending {
				list = append(list, network.Backend{Service: user.Service, Addr: addr, NotReady: user.Health != ""})
			}
		}
	}
	return list
}

// await is like Refresh, but waits for the rules in the namespace of an attachment. It fails only if the attachment
// has asked for an exit gateway, because that workload could otherwise use its host's uplink.
func (s *Services) await(ctx context.Context, att store.Attachment) error {
	s.refreshRoutes(att.Routes == ExitRoutes) // the registry may have a route that RefreshRoutes is about to pass on
	s.Refresh(att.ID)
	switch err := s.rules.Wait(ctx, att.Namespace); {
	case att.Routes != ExitRoutes:
		return nil // the engine retries, and the reconciler reports the error
	case s.registry == nil:
		return s.m.NeedsRange("routes")
	default:
		return err
	}
}

// faults returns why some namespaces lack their rules.
func (s *Services) faults() (err error) {
	for _, st := range s.rules.Status() {
		err = errors.Join(err, st.Err)
	}
	return err
}

// prepare returns the full name of an attachment's service, and allocates the virtual addresses.
func (s *Services) prepare(ctx context.Context, att store.Attachment, name string) (string, error) {
	if s.registry == nil {
		return "", s.m.NeedsRange("services")
	}
	names := s.m.Names
	full := strings.ToLower(strings.TrimSuffix(names.qualify(names.Scoped(att, []string{name})[0]), "."))
	if domain := strings.ToLower(strings.Trim(names.domain, ".")); !strings.HasSuffix(full, "."+domain) {
		return "", fmt.Errorf("%w: service name %q is not in the domain %s", ErrUnsupported, name, domain)
	}
	if att.Service != "" && att.Service != full {
		return "", fmt.Errorf("%w: %s is already a backend of %s; detach it first", ErrUnsupported, att.ID, att.Service)
	}
	for _, addr := range att.Addresses {
		if !s.balanced(addr) {
			s.m.cfg.Log.Warn("service has no virtual address outside the address range", "service", full, "subnet", addr.Masked())
			continue
		}
		if _, err := s.registry.ServiceAddr(ctx, full, addr); err != nil {
			return "", err
		}
	}
	return full, nil
}

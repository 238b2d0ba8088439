package attach

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/nsrules"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/ipam/network"
)

// Services announces the attachments that are backends, and makes every container a client of the services
// in its subnets and of the routes in its network. It is safe for concurrent use.
type Services struct {
	m        *Manager
	registry *network.Registry // nil if there are no IPv4 addresses
	rules    machine.Rules

	mu       sync.Mutex
	bySubnet map[netip.Prefix]nsrules.Services // nil until the registry has reported the services
	lan      []netip.Prefix                    // the last result of readLAN
	fault    error                             // of the last Refresh
}

// Set implements network.Config.OnServices. It waits for the clients, because DNS may return a new virtual address
// as soon as Set has returned.
func (s *Services) Set(list []network.Service) {
	bySubnet := map[netip.Prefix]nsrules.Services{}
	for _, service := range list {
		if bySubnet[service.Subnet] == nil {
			bySubnet[service.Subnet] = nsrules.Services{}
		}
		for _, addr := range service.Addrs {
			bySubnet[service.Subnet][addr] = service.Backends
		}
	}
	s.mu.Lock()
	s.bySubnet = bySubnet
	s.mu.Unlock()
	s.Refresh()
	s.rules.Settle()
}

// Refresh brings the backends and the clients' rules up to date with the attachments. It does not wait for the
// namespaces.
func (s *Services) Refresh() {
	_ = s.refresh() // the reconciler reports the error
}

// refresh returns an error if it could not list the clients.
func (s *Services) refresh() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.registry == nil {
		return nil
	}
	listPorts := sync.OnceValues(s.m.cfg.Host.Ports) // not called while there are no services or routes
	routes, lan := s.registry.Routes(), sync.OnceValue(s.readLAN)
	var backends []network.Backend
	var clients []nsrules.Client
	for _, att := range s.m.List() {
		if !isClient(att) {
			continue
		}
		// A client without routes loses the routes of an earlier attachment.
		client := nsrules.Client{Namespace: att.Ref(), KeepServices: s.bySubnet == nil}
		if att.Service != "" || len(att.Sharers)+len(s.bySubnet)+len(routes) > 0 || att.Routes != "" {
			ports, err := listPorts()
			if s.fault = err; err != nil {
				return err
			}
			// The list may lack a new port, or still have the port of a namespace whose inode number was reused.
			ambiguous := !att.Namespace.Unique() && len(s.m.withIdentity(att.Namespace)) > 1
			if (ambiguous || !Ports(ports).Has(att.Port)) && !s.m.machine.Present(att) {
				continue
			}
			backends = append(backends, backendsOf(att)...)
			if client.Routes = s.routesOf(att, routes); len(client.Routes) > 0 {
				client.LAN = lan()
			}
			client.Services = nsrules.Services{}
			for _, addr := range att.Addresses {
				maps.Copy(client.Services, s.bySubnet[addr.Masked()])
			}
		}
		if !att.Namespace.IsZero() {
			clients = append(clients, client)
		}
	}
	s.fault = nil
	s.registry.SetBackends(backends)
	s.rules.Set(clients)
	return nil
}

// isClient reports whether the namespace of an attachment gets rules. While the hooks decide, it gets rules only to
// confine it to an exit gateway, so that a refusal leaves the namespace as it was.
func isClient(att store.Attachment) bool { return !att.Pending || att.Routes == ExitRoutes }

func backendsOf(att store.Attachment) (list []network.Backend) {
	for _, addr := range att.Addresses {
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
	err := s.refresh()
	if err == nil {
		err = s.rules.Wait(ctx, att.Namespace)
	}
	switch {
	case att.Routes != ExitRoutes:
		return nil // the engine retries, and the reconciler reports the error
	case s.registry == nil:
		return s.m.NeedsRange("routes")
	}
	return err
}

// faults returns why some namespaces lack their rules.
func (s *Services) faults() error {
	s.mu.Lock()
	errs := []error{s.fault}
	s.mu.Unlock()
	for _, st := range s.rules.Status() {
		errs = append(errs, st.Err)
	}
	return errors.Join(errs...)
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
		if _, err := s.registry.ServiceAddr(ctx, full, addr); err != nil {
			return "", err
		}
	}
	return full, nil
}

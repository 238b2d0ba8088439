package services

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/ipam/network"
)

// A serviceID identifies a network.Service.
type serviceID struct {
	name   string
	subnet netip.Prefix
}

// A virtualID is a virtual address as the clients in one subnet see it.
type virtualID struct {
	addr   netip.Addr
	subnet netip.Prefix
}

// setService replaces a service. A service without addresses is removed. The caller must hold s.mu.
func (s *Clients) setService(service network.Service) {
	id := serviceID{service.Name, service.Subnet}
	former := s.virtual[id]
	delete(s.virtual, id)
	if len(service.Addrs) > 0 {
		s.virtual[id] = service.Addrs
	}

	for _, addr := range slices.Concat(former, service.Addrs) {
		// Two services can have the same address for a while, if its holder has lost its state.
		v := virtualID{addr, service.Subnet}
		users := slices.DeleteFunc(s.users[v], func(other network.Service) bool { return other.Name == service.Name })
		if slices.Contains(service.Addrs, addr) {
			users = append(users, service)
			slices.SortFunc(users, func(a, b network.Service) int { return strings.Compare(a.Name, b.Name) })
		}

		if len(users) == 0 {
			delete(s.users, v)
			s.removeVirtual(v)
			continue
		}
		s.users[v] = users
		s.setVirtual(v, users[len(users)-1].Backends)
	}
}

// setVirtual sets the backends of a virtual address. The caller must hold s.mu.
func (s *Clients) setVirtual(v virtualID, backends []netip.Addr) {
	service := nsrules.Service{Virtual: v.addr, Backends: backends}
	s.services[v.subnet] = s.services[v.subnet].With(service)

	if choice, chosen := s.choices[v.subnet]; chosen {
		s.choices[v.subnet] = choice.With(s.choose(service))
	}
}

// removeVirtual removes a virtual address. The caller must hold s.mu.
func (s *Clients) removeVirtual(v virtualID) {
	s.services[v.subnet] = s.services[v.subnet].Without(v.addr)
	if s.services[v.subnet].Len() == 0 {
		delete(s.services, v.subnet)
	}

	if choice, chosen := s.choices[v.subnet]; chosen {
		s.choices[v.subnet] = choice.Without(v.addr)
	}
}

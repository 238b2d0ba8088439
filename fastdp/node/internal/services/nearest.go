package services

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/internal/compose/distance"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// A choice divides the backends of the services in one subnet.
type choice struct {
	used    nsrules.Services // get the new connections
	distant nsrules.Services // are just as healthy, and keep their open connections
}

func (c choice) equal(other choice) bool {
	return maps.EqualFunc(c.used, other.used, slices.Equal) && maps.EqualFunc(c.distant, other.distant, slices.Equal)
}

// PreferNear makes the clients use only the nearest backends of each service. It does nothing if
// meter is nil. Call it before the meter runs.
func (s *Clients) PreferNear(meter *distance.Meter) {
	if meter == nil {
		return
	}

	s.mu.Lock()
	s.meter = meter
	s.mu.Unlock()

	meter.OnChange(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.chooseAgain(false)
	})
}

// choiceIn returns the backends for the clients in a subnet. Only the subnets with clients get a
// choice, so the backends in other subnets are not measured. The caller must hold s.mu.
func (s *Clients) choiceIn(subnet netip.Prefix) choice {
	c, chosen := s.choices[subnet]
	if !chosen {
		c = s.choose(s.services[subnet])
		s.choices[subnet] = c
	}
	return c
}

func (s *Clients) choose(services nsrules.Services) choice {
	if s.meter == nil {
		return choice{used: services}
	}

	c := choice{used: nsrules.Services{}, distant: nsrules.Services{}}
	for virtual, backends := range services {
		sorted, nearest := s.meter.Sort(backends)

		// The rules shuffle the backends themselves, and another order would rewrite them.
		c.used[virtual] = slices.SortedFunc(slices.Values(sorted[:nearest]), netip.Addr.Compare)
		if nearest < len(sorted) {
			c.distant[virtual] = slices.SortedFunc(slices.Values(sorted[nearest:]), netip.Addr.Compare)
		}
	}
	return c
}

// chooseAgain updates the clients whose backends have changed, or all clients, and returns their
// namespaces. The caller must hold s.mu.
func (s *Clients) chooseAgain(all bool) (updated []namespace.Identity) {
	before := s.choices
	s.choices = make(map[netip.Prefix]choice, len(before))

	for subnet, ids := range s.bySubnet {
		if !all && s.choiceIn(subnet).equal(before[subnet]) {
			continue
		}
		for _, id := range ids {
			updated = append(updated, s.clients[id].Namespace)
			s.apply(s.clients[id].Namespace)
		}
	}
	return updated
}

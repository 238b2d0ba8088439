package services

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/internal/compose/distance"
)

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
		s.chooseAgain()
	})
}

// choiceIn returns the services for the clients in a subnet. Only the subnets with clients get a
// choice, so the backends in other subnets are not measured. The caller must hold s.mu.
func (s *Clients) choiceIn(subnet netip.Prefix) nsrules.Services {
	if s.meter == nil {
		return s.services[subnet]
	}

	if _, chosen := s.choices[subnet]; !chosen {
		s.choices[subnet] = s.chooseAll(subnet)
	}
	return s.choices[subnet]
}

// chooseAll returns a new choice for a subnet, which shares its unchanged services with the
// present choice. The caller must hold s.mu.
func (s *Clients) chooseAll(subnet netip.Prefix) nsrules.Services {
	choice := s.choices[subnet]
	for service := range s.services[subnet].All() {
		choice = choice.With(s.choose(service))
	}
	return choice
}

// choose divides the backends of a service into the nearest and the distant backends.
func (s *Clients) choose(service nsrules.Service) nsrules.Service {
	sorted, nearest := s.meter.Sort(service.Backends)

	// The rules shuffle the backends themselves, and another order would rewrite them.
	service.Backends = slices.SortedFunc(slices.Values(sorted[:nearest]), netip.Addr.Compare)
	service.Distant = slices.SortedFunc(slices.Values(sorted[nearest:]), netip.Addr.Compare)
	return service
}

// chooseAgain updates the clients whose nearest backends have changed. The caller must hold s.mu.
func (s *Clients) chooseAgain() {
	var changed []netip.Prefix
	for subnet := range s.bySubnet {
		before, chosen := s.choices[subnet]
		s.choices[subnet] = s.chooseAll(subnet)
		if !chosen || !before.Equal(s.choices[subnet]) {
			changed = append(changed, subnet)
		}
	}
	s.applyIn(changed)
}

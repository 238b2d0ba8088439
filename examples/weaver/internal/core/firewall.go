package core

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/internal/owner"
	"github.com/overweave/overweave/ipam"
)

// openFirewall raises the kernel's neighbour limits, creates the firewall rules and keeps them in
// place.
func openFirewall(s *Services) error {
	host.RaiseNeighbourLimits(s.Config.Range, s.Log)
	firewall, err := host.OpenFirewall(s.Bridge, !s.Config.NoMasquerade, func() host.Exposed {
		e := s.HostAddrs.Subnets()
		if s.Config.NoMasqueradeLocal {
			e.Local = localAddresses(s.Attachments.List(), s.IPAM)
		}
		return e
	})
	s.Hooks.Report = append(s.Hooks.Report, func(r *api.Report) { r.Bridge.Firewall = firewall.Status() })
	return err
}

// localAddresses returns the addresses of the containers on this host. It includes allocated
// addresses without an attachment, because a daemon in a container does not see the pods that
// Weave Net has attached. The allocator may be nil.
func localAddresses(attached []api.Attachment, allocator *ipam.Allocator) (list []netip.Addr) {
	for _, att := range attached {
		for _, addr := range att.Addresses {
			list = append(list, addr.Addr())
		}
	}
	if allocator == nil {
		return list
	}
	for _, o := range allocator.Owners() {
		for _, addr := range o.Addrs {
			if owner.Parse(o.Owner).Kind != owner.Host && !slices.Contains(list, addr.Addr()) {
				list = append(list, addr.Addr())
			}
		}
	}
	return list
}

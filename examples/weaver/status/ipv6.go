package status

import (
	"fmt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam"
)

func ipv6Summary(r api.Report) string {
	s, text := r.IPv6, field("Service", "ipv6")
	switch {
	case s == nil:
		return text + field("Status", "off") + field("Warning", r.IPv6Off)
	case !s.Range.IsValid():
		return text + field("Status", "waiting for the IPv4 address ring, from which the range is derived")
	}
	return text + field("Status", "ready") + field("Range", s.Range) + field("DefaultSubnet", s.DefaultSubnet) + field("Block", s.Block) +
		field("Peers", len(s.Peers)+1) + trouble(outdatedAddresses(s)...)
}

// blockLine describes this host's IPv6 block. It returns "" if the host has none.
func blockLine(r api.Report) string {
	if r.IPv6 == nil || !r.IPv6.Block.IsValid() {
		return ""
	}
	return fmt.Sprintf("%-37s %s (%d active)\n", named(r.Router.Name, r.Router.Nickname), r.IPv6.Block, r.IPv6.Active)
}

func outdatedAddresses(s *ipam.BlockStatus) (list []string) {
	if s == nil {
		return nil
	}
	for _, h := range s.Outdated {
		list = append(list, fmt.Sprintf("%s must be restarted: its address %v is not in the IPv6 range %v", h.Owner, h.Addr, s.Range))
	}
	return list
}

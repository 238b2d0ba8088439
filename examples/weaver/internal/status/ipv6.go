package status

import (
	"fmt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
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
		field("Peers", len(s.Peers)+1) + trouble(outdatedAddresses(r)...)
}

// outdatedAddresses describes each address from a previous IPv6 range.
func outdatedAddresses(r api.Report) (texts []string) {
	for _, p := range r.Problems {
		if p.Code == problem.AddressOutdated {
			texts = append(texts, p.Text)
		}
	}
	return texts
}

// blockLine describes this host's IPv6 block. It returns "" if the host has none.
func blockLine(r api.Report) string {
	if r.IPv6 == nil || !r.IPv6.Block.IsValid() {
		return ""
	}
	return fmt.Sprintf("%-37s %s (%d active)\n", named(r.Router.Name, r.Router.Nickname), r.IPv6.Block, r.IPv6.Active)
}

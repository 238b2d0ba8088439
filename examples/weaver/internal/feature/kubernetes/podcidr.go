package kubernetes

import (
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// podRangeProblems returns a warning for each podCIDR of the node that is not inside the daemon's range of
// the same IP family. The add-on does not use podCIDR, but kube-proxy is usually configured with the same
// range. It may have been corrected, which the add-on has no permission to see.
func podRangeProblems(podCIDRs []netip.Prefix, range4, range6 netip.Prefix) (list []problem.Problem) {
	for _, cidr := range podCIDRs {
		own := range4
		if cidr.Addr().Is6() {
			own = range6
		}

		switch {
		case !own.IsValid() && cidr.Addr().Is6():
			p := problems.PodRangeDiffers.New(cidr.String(),
				"this node has the podCIDR %s, but IPALLOC_RANGE (%s) has no IPv6 range, so pods get no IPv6 addresses", cidr, range4)
			p.Remedy = "if pods need IPv6, append kube-proxy's IPv6 clusterCIDR to IPALLOC_RANGE, and keep the IPv4 range as it is"
			list = append(list, p)

		case !own.IsValid():
			p := problems.PodRangeDiffers.New(cidr.String(),
				"this node has the podCIDR %s, but IPALLOC_RANGE (%s) has no IPv4 range, so pods get no IPv4 addresses", cidr, range6)
			p.Remedy = "if pods need IPv4, remove the add-on from all nodes, and install it with both ranges"
			list = append(list, p)

		case !own.Contains(cidr.Addr()) || cidr.Bits() < own.Bits():
			list = append(list, problems.PodRangeDiffers.New(cidr.String(),
				"this node's podCIDR %s is outside the pod range %s (IPALLOC_RANGE); if kube-proxy expects pods there, "+
					"it masquerades their connections to Services, and network policies see the wrong client", cidr, own))
		}
	}
	return list
}

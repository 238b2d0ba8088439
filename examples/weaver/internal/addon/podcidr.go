package addon

import (
	"net/netip"

	"k8s.io/client-go/tools/cache"
)

// podCIDRs returns the ranges that Kubernetes has assigned to this node's pods. Only clusters that were
// created with a pod range have them. nodes may be nil.
func (a *Addon) podCIDRs(nodes cache.Store) (list []netip.Prefix) {
	if nodes == nil {
		return nil
	}
	own := nodeIn(nodes, a.Node)
	if own == nil {
		return nil
	}

	// The API server copies podCIDR into this list.
	for _, text := range own.Spec.PodCIDRs {
		if cidr, err := netip.ParsePrefix(text); err == nil {
			list = append(list, cidr)
		}
	}
	return list
}

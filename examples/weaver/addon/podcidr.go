package addon

import (
	"net/netip"

	core "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"
)

// podCIDRs returns the ranges that Kubernetes has assigned to this node's pods. Only clusters that were
// created with a pod range have them. nodes may be nil.
func (a *Addon) podCIDRs(nodes cache.Store) (list []netip.Prefix) {
	if nodes == nil {
		return nil
	}
	own, found, _ := nodes.GetByKey(a.Node) // a store in memory does not fail
	if !found {
		return nil
	}

	// The API server copies podCIDR into this list.
	for _, text := range own.(*core.Node).Spec.PodCIDRs {
		if cidr, err := netip.ParsePrefix(text); err == nil {
			list = append(list, cidr)
		}
	}
	return list
}

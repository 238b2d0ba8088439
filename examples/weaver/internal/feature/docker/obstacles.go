package docker

import (
	"net/netip"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// An obstacle is a state of the allocator that can make a container wait. It has exactly one field set.
//
// An attempt to start a container is expensive, because Docker locks the container while the driver waits.
// The starter therefore watches the obstacles, and tries again as soon as an obstacle has gone.
type obstacle struct {
	paused      bool         // allocation is paused, or there is no address ring yet
	storeFailed bool         // the allocator cannot store its state
	full        netip.Prefix // this subnet has no free address
	absent      peer.Name    // this peer is unreachable, and its ranges may have the address that a container needs
}

// obstaclesOf returns the present obstacles of an allocator, which may be nil.
func obstaclesOf(a *ipam.Allocator) (list []obstacle) {
	if a == nil {
		return nil
	}

	s := a.Status()
	if s.NotGiving != "" {
		list = append(list, obstacle{paused: true})
	}
	if s.StoreError != "" {
		list = append(list, obstacle{storeFailed: true})
	}
	for _, e := range s.Exhausted {
		list = append(list, obstacle{full: e.Subnet})
	}
	for _, p := range s.Peers {
		if !p.Reachable {
			list = append(list, obstacle{absent: p.Peer})
		}
	}
	return list
}

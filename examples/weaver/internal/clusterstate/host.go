package clusterstate

import (
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/wiring"
	"github.com/overweave/overweave/internal/solo"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// storedRing returns the peer that has stored an address ring, and the owners of that ring's ranges. As
// in the daemon, Weave Net's file counts only if the allocator has no file of its own.
func storedRing(c launch.Config, weaveNet string) (self peer.Name, owners map[peer.Name]string) {
	stored, _ := c.Files().LoadAllocations()
	saved := stored.Saved
	if own, _ := c.Files().HasAllocations(); !own {
		saved, _ = ipam.ReadWeaveNet(weaveNet)
	}

	self, universe, err := saved.Origin()
	if err != nil || self == 0 {
		return 0, nil
	}

	// Only an allocator can decode the ring. It does not run, and has a copy of the store.
	store := new(ipam.MemStore)
	if err := store.Commit(ipam.Change{State: saved.State}); err != nil {
		return self, nil
	}
	allocator, err := ipam.New(ipam.Config{Bus: solo.Bus(self), Universe: universe, Store: store})
	if err != nil {
		return self, nil
	}
	defer allocator.Close()

	owners = map[peer.Name]string{}
	for _, p := range allocator.Status().Peers {
		owners[p.Peer] = p.Nickname
	}
	return self, owners
}

// bridgePeer returns the name that a daemon without files takes from its bridge, or zero.
func bridgePeer(bridge string) peer.Name {
	link, err := device.Lookup(bridge)
	if err != nil || link.Kind != "bridge" {
		return 0
	}

	name, _ := peer.FromBytes(link.MAC) // a bridge has an Ethernet address
	return name
}

// HasPods reports whether a pod is attached to the bridge. It also reports true if the host's devices
// cannot be listed, because a wrong false would disconnect the pods.
func HasPods(bridge string) bool {
	links, err := wiring.ReadLinks()
	if err != nil || len(links.Containers(bridge)) > 0 {
		return true
	}

	// Weave Net does not mark its ports.
	for _, port := range links.Ports(bridge) {
		if port.Kind == "veth" && port.PeerNetNS >= 0 {
			return true
		}
	}
	return false
}

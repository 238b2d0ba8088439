package clusterstate

import (
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// loadRing sets Peer, Range and Owners from the stored address ring, if there is one. As in the daemon,
// Weave Net's file counts only if the allocator has no file of its own.
func (s *State) loadRing(c launch.Config, weaveNet string) {
	stored, _ := c.Files().LoadAllocations()
	saved := stored.Saved
	if own, _ := c.Files().HasAllocations(); !own {
		saved, _ = ipam.ReadWeaveNet(weaveNet)
	}

	self, universe, err := saved.Origin()
	if err != nil || self == 0 {
		return
	}
	s.Peer = self
	s.Range = universe

	// Only an allocator can decode the ring. It does not run, and has a copy of the store.
	store := new(ipam.MemStore)
	if err := store.Commit(ipam.Change{State: saved.State}); err != nil {
		return
	}
	allocator, err := ipam.New(ipam.Config{Bus: gossip.SoloBus(self), Universe: universe, Store: store})
	if err != nil {
		return
	}
	defer allocator.Close()

	s.Owners = map[peer.Name]string{}
	for _, p := range allocator.Status().Peers {
		s.Owners[p.Peer] = p.Nickname
	}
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
	attached, err := hostnet.HasWorkloads(bridge)
	return attached || err != nil
}

package clusterstate

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/mesh"
)

// The cluster ID in the handshake keeps two networks apart only if both ends have an ID. Weave Net
// has no ID, and neither has a node that took over its state and has not heard from the API
// server since. The methods in this file cover those cases through [mesh.Config.Admit].

// AdmitOwnRing accepts only the peers of the stored ring. It is for a node that has moved, or may have
// moved, and still has its old state.
func (s State) AdmitOwnRing(p mesh.Peer, _ netip.AddrPort) error {
	if _, known := s.Owners[p.Name]; !known && len(s.Owners) > 0 {
		return errors.New("this node may have moved to another cluster, and accepts only the peers of its own address ring")
	}
	return nil
}

// RefuseFormer returns a function that refuses the peers of the ring that was set aside. They dial this node
// for as long as its old Node object exists. A peer is exempt if isNode reports that its address belongs to a
// node of the current cluster, because then that peer has come along.
func (r Record) RefuseFormer(isNode func(netip.Addr) bool) func(mesh.Peer, netip.AddrPort) error {
	return func(p mesh.Peer, addr netip.AddrPort) error {
		if slices.Contains(r.Former, p.Name) && !isNode(addr.Addr()) {
			return errors.New("the peer belongs to the cluster that this node has left; delete this node's Node there")
		}
		return nil
	}
}

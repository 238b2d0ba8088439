package diagnose

import (
	"fmt"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// replacedRemedy uses a term that a node rewords, like the remedies in package problem.
const replacedRemedy = "if the host was rebuilt, remove its former peer on one host: call Allocator.TakeOver for %s"

// replacedPeers returns a problem for each unreachable owner of addresses whose nickname a running
// host has too. ring may be nil.
//
// A host that is rebuilt returns under a new peer name, and its former peer keeps its addresses.
// However, two hosts may also share a nickname by accident, so only the operator can decide.
func replacedPeers(m mesh.Status, ring *ipam.Status) (list []problem.Problem) {
	if ring == nil {
		return nil
	}

	var running map[string]peer.Name
	for _, former := range ring.Peers {
		if !mayBeReplaced(former) {
			continue
		}

		if running == nil {
			running = runningHosts(m, ring)
		}
		successor, found := running[former.Nickname]
		if !found {
			continue
		}

		p := problem.PeerReplaced.New(former.Peer.String(), "two peers have the nickname %s: %s is running, and %s is unreachable but still owns addresses",
			former.Nickname, successor, former.Peer)
		p.Remedy = fmt.Sprintf(replacedRemedy, former.Peer)
		list = append(list, p)
	}
	return list
}

// mayBeReplaced reports whether a running host with the same nickname would be the successor of an owner of addresses.
func mayBeReplaced(owner ipam.PeerSpace) bool {
	// A laptop runs several stations under one nickname.
	return !owner.Reachable && owner.Nickname != "" && !owner.Peer.IsStation()
}

// runningHosts returns a reachable host for each nickname.
func runningHosts(m mesh.Status, ring *ipam.Status) map[string]peer.Name {
	// A new host owns no addresses yet, and a failed peer stays in the topology for a while.
	reachable := make(map[peer.Name]bool)
	for _, route := range m.UnicastRoutes {
		reachable[route.Dest] = true
	}
	for _, owner := range ring.Peers {
		reachable[owner.Peer] = owner.Reachable
	}

	hosts := make(map[string]peer.Name)
	for _, p := range m.Peers {
		if reachable[p.Name] && !p.Name.IsStation() {
			hosts[p.Nickname] = p.Name
		}
	}
	hosts[m.Nickname] = m.Name
	return hosts
}

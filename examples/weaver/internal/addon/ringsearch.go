package addon

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh"
)

const (
	// searchRound is how long a node without a ring dials the same nodes. It exceeds the mesh's timeout
	// for connecting, so that each attempt has a result.
	searchRound = 15 * time.Second
	// maxNamed is the number of nodes that a message names.
	maxNamed = 3
)

// A ringSearch looks for the nodes that hold the address ring, and explains why none of them has sent it.
// The usual targets of a node may lead to no such node, for example while the add-on runs only on a part of
// a large cluster.
type ringSearch struct {
	*Addon
	began time.Time
	// failures holds the last failed attempt to connect to each node, by name. The daemon forgets an
	// attempt when the search moves on.
	failures map[string]mesh.TargetStatus
}

func newRingSearch(a *Addon) *ringSearch {
	return &ringSearch{Addon: a, began: time.Now(), failures: map[string]mesh.TargetStatus{}}
}

// seek adds a sample of the holders to the daemon's targets, and changes the sample in each round. Without
// holders, it ends the search; the connections that the search has opened stay.
func (s *ringSearch) seek(holders []*core.Node) {
	// The first round is left to the usual targets. Otherwise all nodes of a new cluster would dial its founder.
	var sought []*core.Node
	if round := int(time.Since(s.began) / searchRound); round > 0 {
		dialled := slices.DeleteFunc(slices.Clone(holders), func(n *core.Node) bool { return !isDialled(n) })
		sought = sample(fmt.Sprint(s.Node, "/", round), dialled, someNodes)
	}

	s.health.update(func(h *healthState) { h.sought = sought })
	chans.Wake(s.changed)
}

// explain returns the reason why none of the holders has sent its ring, with a remedy.
func (s *ringSearch) explain(holders []*core.Node, router mesh.Status) error {
	connected := map[string]bool{}
	for _, p := range router.Peers {
		connected[p.Nickname] = true
	}

	var failed, untried, leaves []*core.Node
	for _, n := range holders {
		s.noteFailure(n, router.Targets)
		_, tried := s.failures[n.Name]

		switch {
		case connected[n.Name]:
			delete(s.failures, n.Name)
		case isLeaf(n):
			leaves = append(leaves, n)
		case tried:
			failed = append(failed, n)
		default:
			untried = append(untried, n)
		}
	}

	switch {
	case len(failed) > 0:
		return s.explainFailures(failed, router.Listen.Port())
	case len(untried) > 0:
		return fmt.Errorf("waiting for a connection to %s", s.nameNodes(untried))
	case len(leaves) > 0:
		return fmt.Errorf("waiting for the leaf %s to connect; start its add-on, or delete its Node if it is gone for good", leaves[0].Name)
	}
	return fmt.Errorf("waiting for %s, which sent no ring; check that all nodes run this version with the same IPALLOC_RANGE", s.nameNodes(holders))
}

// noteFailure records whether the daemon's last attempt to connect to a node's preferred address has failed.
func (s *ringSearch) noteFailure(n *core.Node, targets []mesh.TargetStatus) {
	preferred, err := netip.ParseAddr(address(n))
	if err != nil {
		return
	}

	for _, t := range targets {
		addr, _ := netip.ParseAddrPort(t.Address) // some are host names
		otherNode := t.Nickname != "" && t.Nickname != n.Name
		if t.Reason != "" && addr.Addr() == preferred && !otherNode {
			s.failures[n.Name] = t
		}
	}
}

// explainFailures returns the likely cause of the failed attempts to connect to some nodes.
func (s *ringSearch) explainFailures(failed []*core.Node, port uint16) error {
	if slices.ContainsFunc(failed, func(n *core.Node) bool { return s.failures[n.Name].Self }) {
		return fmt.Errorf("cannot reach %s, and another Node has this node's address; give each kubelet its own --node-ip, or set a password so that ExternalIPs are dialled",
			s.nameNodes(failed))
	}

	// A peer has responded, so the ports are open.
	for i, n := range failed {
		if t := s.failures[n.Name]; t.Refused {
			return fmt.Errorf("cannot join %s: %s", s.nameNodes(failed[i:i+1]), t.Reason)
		}
	}

	running := slices.DeleteFunc(slices.Clone(failed), isSilent)
	if len(running) == 0 {
		return fmt.Errorf("cannot reach %s, which stopped reporting to Kubernetes too; start a node that has the ring, or delete the Nodes that are gone for good",
			s.nameNodes(failed))
	}

	return fmt.Errorf("cannot reach %s; allow TCP port %d and UDP ports %[2]d and %d between the nodes, or delete the Nodes that are gone for good",
		s.nameNodes(running), port, port+1)
}

// nameNodes lists the first few nodes with their addresses.
func (a *Addon) nameNodes(nodes []*core.Node) string {
	var names []string
	for _, n := range nodes[:min(len(nodes), maxNamed)] {
		addrs := cmp.Or(strings.Join(a.dialledAddresses(n), " or "), "an unknown address")
		names = append(names, fmt.Sprintf("node %s at %s", n.Name, addrs))
	}

	text := strings.Join(names, ", ")
	if len(nodes) > maxNamed {
		text += fmt.Sprintf(" and %d more", len(nodes)-maxNamed)
	}
	return text
}

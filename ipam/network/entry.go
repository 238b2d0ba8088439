package network

import "cmp"

// An entry is a network with the facts that decide between conflicting networks. Each fact changes
// in only one direction, so peers agree in whatever order they merge their entries, and an entry
// from a backup cannot undo anything. Release 0.7 and earlier drop the facts.
type entry struct {
	Network
	// Created is the earliest time at which the network is known to have existed, in Unix
	// milliseconds, or zero. No network is ever deleted because of it.
	Created int64 `json:"created,omitempty"`
	// Used means that a peer had a member while the network conflicted with another network.
	Used  bool  `json:"used,omitempty"`
	Doubt doubt `json:"doubt,omitempty"`
	// Pending is set in every stored entry, for release 0.7. That release removes an unknown
	// network that seems old, unless the network has this flag.
	Pending bool `json:"pending,omitempty"`
}

// A doubt says whether a user may have removed a network. Its value only grows.
type doubt uint8

const (
	undoubted doubt = iota
	doubted         // there are signs of a removal, but no evidence
	confirmed       // a user has asked for the network since then
)

// merged returns e with the facts from another entry for the same network.
func (e entry) merged(other entry) entry {
	e.Created = min(cmp.Or(e.Created, other.Created), cmp.Or(other.Created, e.Created))
	e.Used = e.Used || other.Used
	e.Doubt = max(e.Doubt, other.Doubt)
	return e
}

// byPrecedence orders conflicting networks, starting with the network that has the best claim to
// the name and the subnets.
func byPrecedence(a, b entry) int {
	return cmp.Or(
		trueFirst(a.Doubt != doubted, b.Doubt != doubted),
		trueFirst(a.Used, b.Used),
		cmp.Compare(a.Created, b.Created),
		cmp.Compare(a.ID, b.ID),
	)
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

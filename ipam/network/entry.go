package network

import (
	"cmp"
	"math"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// An entry is a network with the facts that decide between conflicting networks. Each fact changes
// in only one direction, so peers agree in whatever order they merge their entries, and an entry
// from a backup cannot undo anything.
type entry struct {
	Network
	// Created is the earliest time at which the network is known to have existed, in Unix
	// milliseconds, or zero. No network is ever deleted because of it.
	Created int64 `json:"created,omitempty"`
	// Users had members while the network conflicted with another network.
	Users users `json:"users,omitzero"`
	Doubt doubt `json:"doubt,omitempty"`
}

// users holds the lowest names of a set of peers in ascending order, followed by zeros. A few names
// are enough to tell a cluster's network from a stray host's network.
type users [4]peer.Name

func (u users) with(names ...peer.Name) (result users) {
	all := slices.DeleteFunc(slices.Concat(u[:], names), func(p peer.Name) bool { return p == 0 })
	slices.Sort(all)
	copy(result[:], slices.Compact(all))
	return result
}

func (u users) count() int {
	if i := slices.Index(u[:], 0); i >= 0 {
		return i
	}
	return len(u)
}

// mayInclude reports whether a peer is listed, or there is no room for it.
func (u users) mayInclude(p peer.Name) bool { return u.count() == len(u) || slices.Contains(u[:], p) }

func (e entry) isUsed() bool { return e.Users.count() > 0 }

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
	e.Users = e.Users.with(other.Users[:]...)
	e.Doubt = max(e.Doubt, other.Doubt)
	return e
}

// byPrecedence orders conflicting networks, starting with the network that has the best claim to
// the name and the subnets. Use comes first, because the members of the loser may be cut off.
func byPrecedence(a, b entry) int {
	return cmp.Or(
		cmp.Compare(b.Users.count(), a.Users.count()),
		trueFirst(a.Doubt != doubted, b.Doubt != doubted),
		cmp.Compare(cmp.Or(a.Created, math.MaxInt64), cmp.Or(b.Created, math.MaxInt64)),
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

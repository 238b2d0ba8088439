package network

import (
	"fmt"
	"slices"
)

// A verdict says what becomes of the networks that share a name or addresses. It depends only on
// replicated facts, so all peers reach the same verdict. It deletes nothing.
type verdict struct {
	conflicts [][2]Network       // neither network of a pair accepts new members
	yielded   map[string]Network // by ID: the network to which a duplicate leaves its name and subnets
	displaced map[string]Network // by ID: the network that the members could reach unless they are cut off
}

// judge returns the verdict on some networks.
func judge(clashing []entry) verdict {
	v := verdict{yielded: map[string]Network{}, displaced: map[string]Network{}}
	ranked := slices.SortedFunc(slices.Values(clashing), byPrecedence)

	var active []entry // the networks so far that have not yielded
	for i, e := range ranked {
		// Isolation goes by IPv4 subnet, so two networks that overlap there cannot both carry traffic.
		for _, other := range ranked[:i] {
			_, yielded := v.yielded[other.ID]
			if other.Subnet.Overlaps(e.Subnet) && (other.isUsed() || !yielded) {
				v.displaced[e.ID] = other.Network
				break
			}
		}

		winner := slices.IndexFunc(active, e.yieldsTo)
		if winner >= 0 {
			v.yielded[e.ID] = active[winner].Network
			continue
		}

		for _, other := range active {
			if e.clashes(other.Network) {
				v.conflicts = append(v.conflicts, [2]Network{other.Network, e.Network})
			}
		}
		active = append(active, e)
	}
	return v
}

// yieldsTo reports whether e leaves its name and subnets to a network that has precedence.
func (e entry) yieldsTo(other entry) bool {
	if !e.clashes(other.Network) {
		return false
	}
	if e.Doubt == doubted && other.Doubt != doubted {
		return true
	}
	return !e.isUsed()
}

// hasLost reports whether another network has taken the name or the subnet of a network.
func (v verdict) hasLost(id string) bool {
	_, yielded := v.yielded[id]
	_, displaced := v.displaced[id]
	return yielded || displaced
}

// checkJoin returns an error unless a network accepts new members.
func (v verdict) checkJoin(n Network) error {
	for _, lost := range []map[string]Network{v.yielded, v.displaced} {
		if winner, ok := lost[n.ID]; ok {
			return conflictError(winner, n)
		}
	}
	for _, pair := range v.conflicts {
		if slices.Contains(pair[:], n) {
			return conflictError(pair[0], pair[1])
		}
	}
	return nil
}

func conflictError(a, b Network) error {
	return fmt.Errorf("%w %s and %s were created in a partition; remove one of them by its ID", ErrConflict, a, b)
}

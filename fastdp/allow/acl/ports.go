package acl

import (
	"cmp"
	"math"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
)

// PortRange is an inclusive range of destination ports for a protocol. With protocol 0 it
// matches all traffic.
type PortRange struct {
	Protocol    allow.Protocol
	First, Last uint16
}

// AllPorts matches all traffic.
var AllPorts = PortRange{Last: math.MaxUint16}

// portRange is the underlying type of [PortRange], and of its released twin in package policy.
type portRange[P ~uint8] = struct {
	Protocol    P
	First, Last uint16
}

// MergePorts returns the same ports as ranges that neither overlap nor touch, in order.
func MergePorts[R ~struct {
	Protocol    P
	First, Last uint16
}, P ~uint8](list []R) []R {
	if len(list) < 2 {
		return list
	}
	list = slices.Clone(list)
	slices.SortFunc(list, func(x, y R) int {
		a, b := portRange[P](x), portRange[P](y)
		return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First))
	})
	merged, last := list[:0], portRange[P](list[0])
	if last.Protocol == 0 {
		return []R{{Last: math.MaxUint16}}
	}
	for _, next := range list[1:] {
		if r := portRange[P](next); r.Protocol == last.Protocol && int(r.First) <= int(last.Last)+1 {
			last.Last = max(last.Last, r.Last)
		} else {
			merged, last = append(merged, R(last)), r
		}
	}
	return append(merged, R(last))
}

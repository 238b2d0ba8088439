package acl

import (
	"cmp"
	"math"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
)

// PortRange is an inclusive range of destination ports for a protocol. Protocol 0 is for
// [AllPorts] only.
type PortRange struct {
	Protocol    allow.Protocol
	First, Last uint16
}

// AllPorts matches all traffic.
var AllPorts = PortRange{Last: math.MaxUint16}

// MergePorts returns the same ports as ranges that neither overlap nor touch, in order. The entries
// for a chain and a class need such ranges. MergePorts does not modify the list, but may return it.
func MergePorts(list []PortRange) []PortRange {
	if len(list) < 2 {
		return list
	}

	list = slices.Clone(list)
	slices.SortFunc(list, func(a, b PortRange) int {
		return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First))
	})
	if list[0].Protocol == AllPorts.Protocol {
		return []PortRange{AllPorts}
	}

	merged, last := list[:0], list[0]
	for _, r := range list[1:] {
		if r.Protocol == last.Protocol && int(r.First) <= int(last.Last)+1 {
			last.Last = max(last.Last, r.Last)
		} else {
			merged, last = append(merged, last), r
		}
	}
	return append(merged, last)
}

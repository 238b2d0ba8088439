package policy

import (
	"cmp"
	"math"
	"slices"
)

const lastPort = math.MaxUint16

// PortRange is an inclusive range of destination ports for a protocol. With [AnyProtocol] it
// matches all traffic.
type PortRange struct {
	Protocol    Protocol
	First, Last uint16
}

// allPorts matches all traffic.
var allPorts = PortRange{Protocol: AnyProtocol, Last: lastPort}

// mergePorts returns the same ports as ranges that neither overlap nor touch, in order.
func mergePorts(list []PortRange) []PortRange {
	if len(list) < 2 {
		return list
	}
	list = slices.Clone(list)
	slices.SortFunc(list, func(a, b PortRange) int {
		return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First))
	})
	if list[0].Protocol == AnyProtocol {
		return []PortRange{allPorts}
	}
	merged := list[:1]
	for _, r := range list[1:] {
		last := &merged[len(merged)-1]
		if r.Protocol == last.Protocol && int(r.First) <= int(last.Last)+1 {
			last.Last = max(last.Last, r.Last)
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

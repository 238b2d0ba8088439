package allow

import (
	"fmt"
	"net/netip"
	"slices"
)

// CheckNewLists is like [List.CheckNew] for both lists of a workload. It accepts the rules of the known lists,
// so that a start script keeps working with a list that is already stored. Any list may be nil.
func CheckNewLists(from, to, knownFrom, knownTo *List) error {
	if err := from.CheckNew(knownFrom); err != nil {
		return fmt.Errorf("allow-from: %w", err)
	}
	if err := to.CheckNew(knownTo); err != nil {
		return fmt.Errorf("allow-to: %w", err)
	}
	if from == nil {
		return nil
	}

	for _, r := range from.Rules {
		known := knownFrom != nil && slices.Contains(knownFrom.Rules, r)
		if !known && isForGroups(r) {
			return fmt.Errorf("allow-from: invalid rule %q: it can never match, because no client has a multicast address; "+
				"a workload receives multicast only without an allow-from list", r)
		}
	}
	return nil
}

// CheckNewText is like [CheckNewLists] for the lists of a new workload in text form. It skips a list that
// is empty or that [Parse] refuses.
func CheckNewText(from, to string) error {
	inbound, _ := Parse(from)
	outbound, _ := Parse(to)
	return CheckNewLists(inbound, outbound, nil, nil)
}

// isForGroups reports whether all addresses of a rule are multicast groups.
func isForGroups(r Rule) bool {
	groups := netip.MustParsePrefix("224.0.0.0/4")
	if r.Prefix.Addr().Is6() {
		groups = netip.MustParsePrefix("ff00::/8")
	}
	return groups.Contains(r.Prefix.Addr()) && r.Prefix.Bits() >= groups.Bits()
}

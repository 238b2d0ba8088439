package firewall

import "slices"

// A table cannot override a drop in another table, so forwarded traffic must be accepted in the chain that
// would drop it. Our rules there have a comment. They override the chain's default, but not its explicit denials.
//
// Our rules have two places in the FORWARD chain of iptables-nft and of iptables-legacy:
//
//	jumps to DOCKER-USER and KUBE-*
//	ours, for traffic within the bridge
//	rules that may deny some traffic, such as the jump to ufw's user rules
//	ours, for routed traffic
//	the default: a rule that denies all traffic, or the chain's policy
//
// Traffic within the bridge comes first because it passes the chain only if br_netfilter happens to be
// enabled, and rules that were written for routed traffic should not cut off the containers then.
//
// Our rules only ever move down. A DROP that was inserted above them is probably intended, and two
// programs that both move their rules up would never finish.

// A forwardRule is a rule in the FORWARD chain of either variant of iptables.
type forwardRule struct {
	action
	role role

	ours   bool // it has the mark of the bridge whose rules are being placed
	wanted int  // if ours is set, the index of the equal wanted rule, or -1
}

// A role says how a rule affects the places of our rules.
type role uint8

const (
	roleOther   role = iota
	roleMarked       // one of our rules, for any bridge
	roleDefault      // the default begins here, unless one of our rules is further down
	roleBarrier      // all of our rules go below it
	roleIgnored      // it is about to be removed
)

// places returns the lowest indexes at which our rules for bridged and for routed traffic may be.
func places(rules []forwardRule) (top, bottom int) {
	lastMarked := lastIndex(rules, func(r forwardRule) bool { return r.role == roleMarked })
	leading, belowMarked := true, false
	for i, r := range rules {
		switch {
		case r.role == roleMarked:
			belowMarked = true
			continue
		case r.role == roleIgnored:
			continue
		case r.role == roleDefault && i > lastMarked:
			return top, bottom
		case r.role == roleBarrier, r.role == roleDefault && !belowMarked:
			// A denial that was inserted above our rules also holds for the rules that we add later.
			top, leading = i+1, true
		case leading && r.leads():
			top = i + 1
		default:
			leading = false
		}

		if r.mayDeny() {
			bottom = i + 1
		}
		bottom = max(bottom, top)
	}
	return top, bottom
}

// lastIndex is like [slices.IndexFunc], but searches from the end.
func lastIndex[E any](list []E, match func(E) bool) int {
	for i, e := range slices.Backward(list) {
		if match(e) {
			return i
		}
	}
	return -1
}

// A forwardPlan lists the changes to a FORWARD chain. Positions refer to the unchanged chain.
type forwardPlan struct {
	Result
	remove []int // positions, in descending order
	insert []insertion
}

// An insertion puts a wanted rule directly below the rule at position at-1. Insertions are in
// reverse order, so that each goes above the previous insertion.
type insertion struct{ wanted, at int }

// planForward returns the changes that make wanted our only rules in a chain. The first wanted rule
// is for traffic within the bridge.
func planForward(rules []forwardRule, wanted []rule) (p forwardPlan) {
	top, bottom := places(rules)
	place := func(i int) int { // of wanted[i]
		if i == 0 {
			return top
		}
		return bottom
	}

	seen, kept := make([]bool, len(wanted)), make([]bool, len(wanted))
	for at, r := range slices.Backward(rules) {
		switch i := r.wanted; {
		case !r.ours:
			continue
		case i < 0 || seen[i]:
			p.Removed++
		case at >= place(i):
			seen[i], kept[i] = true, true
			continue
		default:
			seen[i] = true
			p.Moved++
		}
		p.remove = append(p.remove, at)
	}

	for i, r := range slices.Backward(wanted) {
		if !kept[i] {
			p.insert = append(p.insert, insertion{i, place(i)})
		}
		if !seen[i] {
			p.Added = slices.Insert(p.Added, 0, r.String())
		}
	}
	return p
}

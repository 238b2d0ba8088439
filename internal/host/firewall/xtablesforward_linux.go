package firewall

import "slices"

// In iptables-legacy, we add our rules only if the FORWARD chain denies by default. Some programs
// choose between the two variants of iptables by counting rules, so an idle table must stay empty.
//
// All of our rules go directly above the default, including the rule for traffic within the bridge.
// They therefore override no explicit denial, and Weave Net's policy controller stays in effect
// until its rules are removed. As in iptables-nft, our rules only ever move down.

// openLegacyForward is like [openForward] for iptables-legacy.
func openLegacyForward(bridge string, v6 bool, wanted []rule) (done Result, err error) {
	err = editLegacy(xtVersionOf(v6), "filter", func(t *xtTable) (bool, error) {
		done = t.openForward(bridge, wanted)
		return len(done.Added)+done.Removed+done.Moved > 0, nil
	})
	if err != nil {
		return Result{}, err
	}
	return done, nil
}

// openForward makes wanted our only rules in the FORWARD chain, if that chain needs or has them.
func (t *xtTable) openForward(bridge string, wanted []rule) (done Result) {
	chain := t.forward()
	ours := func(r xtRule) bool { return r.marked(bridge) }
	first := slices.IndexFunc(chain.rules, ours)
	if first < 0 && !t.deniesByDefault() {
		return done
	}

	// A rule that is still wanted is reused, with its counters.
	present := slices.DeleteFunc(slices.Clone(chain.rules), func(r xtRule) bool { return !ours(r) })
	var block []xtRule
	for _, w := range wanted {
		r := t.version.accepting(w, bridge)
		if i := slices.IndexFunc(present, func(p xtRule) bool { return p.equal(r.xtEntry) }); i >= 0 {
			r = present[i]
			present = slices.Delete(present, i, i+1)
		} else {
			done.Added = append(done.Added, w.String())
		}
		block = append(block, r)
	}
	done.Removed = len(present)

	// The rules stay where they are unless a rule between them and the default may deny.
	chain.rules = slices.DeleteFunc(chain.rules, ours)
	at := t.defaultAt()
	if first >= 0 {
		below := chain.rules[min(first, at):at]
		if slices.ContainsFunc(below, func(r xtRule) bool { return r.action().mayDeny() }) {
			done.Moved = len(block) - len(done.Added)
		} else {
			at = first
		}
	}
	chain.rules = slices.Insert(chain.rules, at, block...)
	return done
}

// defaultAt returns the index of the rule with which the default of FORWARD begins. That is the
// number of rules if the default is the policy.
func (t *xtTable) defaultAt() int {
	rules := t.forward().rules
	if i := slices.IndexFunc(rules, func(r xtRule) bool { return r.action().beginsDefault(t.actions) }); i >= 0 {
		return i
	}
	return len(rules)
}

// deniesByDefault reports whether FORWARD drops the packets about which no rule has decided.
func (t *xtTable) deniesByDefault() bool {
	return slices.ContainsFunc(t.forward().all()[t.defaultAt():], func(r xtRule) bool { return r.action().deniesAll(t.actions, 0) })
}

// isOpen reports whether FORWARD has our rules for a bridge, or does not need them.
func (t *xtTable) isOpen(bridge string) bool {
	return slices.ContainsFunc(t.forward().rules, func(r xtRule) bool { return r.marked(bridge) }) || !t.deniesByDefault()
}

package firewall

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
)

// Our rules have the same places in iptables-legacy as in iptables-nft; see planForward. The
// kernel does not announce changes of iptables-legacy, so we often cannot know whether a denial is
// older than our rules. This file decides which denials hold in that case.

// A legacyForward maintains our rules in the FORWARD chain of iptables-legacy for one IP version.
type legacyForward struct {
	v6   bool
	wait time.Duration // for the lock

	// accepting is the size of the rest of the table when the chain was last seen to accept by
	// default, and otherwise 0. A reload almost always changes that size.
	accepting int
}

// open is like [openForward].
func (l *legacyForward) open(bridge string, wanted []rule) (done Result, err error) {
	var accepting int
	err = editLegacy(xtVersionOf(l.v6), "filter", l.wait, func(t *xtTable) (bool, error) {
		rest := int(t.info.Entries) - len(t.forward().rules)
		done = t.openForward(bridge, wanted, rest == l.accepting)

		accepting = rest
		if t.deniesByDefault() {
			accepting = 0
		}
		return len(done.Added)+done.Removed+done.Moved > 0, nil
	})
	if err != nil {
		return Result{}, err
	}

	l.accepting = accepting
	return done, nil
}

// openForward makes wanted our only rules in the FORWARD chain, if that chain needs or has them.
// wasAccepting says that a rule which denies everything is new, and is not part of a reload.
func (t *xtTable) openForward(bridge string, wanted []rule, wasAccepting bool) Result {
	if !t.hasRulesFor(bridge) && !t.needsRulesFor(bridge) {
		return Result{}
	}

	// The rules for routed traffic only override the default. Without need, they would also override
	// a denial that is appended later, until the next inspection moves them.
	if len(wanted) > 1 && !t.deniesByDefault() {
		wanted = wanted[:1]
	}

	var encoded []xtRule
	for _, w := range wanted {
		encoded = append(encoded, t.version.accepting(w, bridge))
	}

	chain := t.forward()
	rules := t.forwardRules(bridge, wasAccepting)
	for i, r := range chain.rules {
		rules[i].ours = r.marked(bridge)
		rules[i].wanted = slices.IndexFunc(encoded, func(e xtRule) bool { return e.equal(r.xtEntry) })
	}
	plan := planForward(rules, wanted)

	// Each position holds the rules that are inserted there, followed by its own rule.
	positions := make([][]xtRule, len(rules)+1)
	for i, r := range chain.rules {
		if !slices.Contains(plan.remove, i) {
			positions[i] = []xtRule{r}
		}
	}
	for _, in := range plan.insert {
		positions[in.at] = slices.Insert(positions[in.at], 0, encoded[in.wanted])
	}
	chain.rules = slices.Concat(positions...)
	return plan.Result
}

func (t *xtTable) hasRulesFor(bridge string) bool {
	return slices.ContainsFunc(t.forward().rules, func(r xtRule) bool { return r.marked(bridge) })
}

// needsRulesFor reports whether to add our first rules. Even a chain that accepts by default gets the
// rule for bridged traffic, which shows later which denials were inserted above it.
func (t *xtTable) needsRulesFor(bridge string) bool {
	// Some programs choose between the two variants of iptables by counting rules, so an idle chain
	// must stay empty.
	chain := t.forward()
	if len(chain.rules) == 0 {
		return chain.last.drops()
	}
	if slices.ContainsFunc(t.chains, (*xtChain).ofWeaveNet) {
		return true
	}

	// An administrator who accepts the bridge's traffic has also decided what stays closed.
	return !slices.ContainsFunc(chain.rules, func(r xtRule) bool {
		return r.verdict() == xtAccept && (r.only(named(bridge), named(bridge)) || r.only(named(bridge), link{}))
	})
}

// forwardRules returns the actions and the roles of the rules in FORWARD.
func (t *xtTable) forwardRules(bridge string, wasAccepting bool) (rules []forwardRule) {
	for _, r := range t.forward().rules {
		rules = append(rules, forwardRule{action: r.action(), role: t.roleOf(r, bridge)})
	}

	// A rule that denies everything is not the default if it hides rules that are meant to work.
	// Those are Weave Net's rules or ours. If there are none, they are the explicit denials.
	hidden := lastIndex(rules, func(r forwardRule) bool { return r.role == roleBarrier })
	unknown := hidden < 0 && !slices.ContainsFunc(rules, func(r forwardRule) bool { return r.role == roleMarked })
	if unknown {
		hidden = lastIndex(rules, func(r forwardRule) bool {
			return r.role == roleOther && r.mayDeny() && !strings.HasPrefix(r.chain, "ufw") // ufw's default has several jumps
		})
	}

	for i, r := range rules {
		inserted := unknown && wasAccepting && i == 0
		if r.role == roleDefault && (i < hidden || inserted) {
			rules[i].role = roleBarrier
		}
		if unknown && r.leads() {
			rules[i].role = roleBarrier
		}

		// Such a denial has been in effect between the containers until now.
		if unknown && r.role == roleOther && t.singlesOut(t.forward().rules[i], bridge) {
			rules[i].role = roleBarrier
		}
	}
	return rules
}

// typicalRange stands for the containers' subnets, which are not known yet when a host boots.
var typicalRange = netip.MustParsePrefix("10.32.0.0/12")

// singlesOut reports whether a rule may drop some of the traffic between containers, but would not
// cut them off. A rule that would, such as a denial of 10.0.0.0/8, was written for routed traffic.
func (t *xtTable) singlesOut(r xtRule, bridge string) bool {
	judge := func(p protocol, subnet netip.Prefix) (some, all bool) {
		w := xtWalk{trafficSpec: trafficSpec{Kind: traffic.Bridged, Bridge: bridge, Subnet: subnet}, protocol: p, chains: map[*xtChain]xtFate{}}
		applies := w.applies(r.xtEntry)
		fate, continues := w.apply(r)

		some = applies != never && fate.dropped
		return some, some && applies == always && !continues && !fate.accepted
	}

	var subnet netip.Prefix
	if t.version == xtIPv4 {
		subnet = typicalRange
	}
	_, cutsOff := judge(tcp, subnet)
	someTCP, _ := judge(tcp, netip.Prefix{})
	someUDP, _ := judge(udp, netip.Prefix{})
	return (someTCP || someUDP) && !cutsOff
}

// roleOf returns the role of a rule of FORWARD, regardless of its position. Weave Net's policy
// controller stays in effect until its rules are removed.
func (t *xtTable) roleOf(r xtRule, bridge string) role {
	_, comment := r.matches()
	switch {
	case strings.HasPrefix(comment, markPrefix):
		return roleMarked
	case r.jump.ofWeaveNet():
		return roleBarrier
	case r.endsPolicies(bridge) && slices.ContainsFunc(t.chains, (*xtChain).ofPolicyController):
		return roleBarrier
	case r.forwardsForWeaveNet(bridge) && slices.ContainsFunc(t.chains, (*xtChain).ofWeaveNet):
		return roleIgnored
	case r.action().beginsDefault(t.actions):
		return roleDefault
	}
	return roleOther
}

// actions returns the actions of a user-defined chain up to its first RETURN. A chain that returns
// some packets and drops the others is an allowlist, and not a default.
func (t *xtTable) actions(chain string) (list []action) {
	i := slices.IndexFunc(t.chains, func(c *xtChain) bool { return c.name == chain })
	if i < 0 {
		return nil
	}

	for _, r := range t.chains[i].rules {
		if r.verdict() == xtReturn {
			break
		}
		list = append(list, r.action())
	}
	return list
}

// deniesByDefault reports whether FORWARD drops the packets about which no rule has decided.
func (t *xtTable) deniesByDefault() bool {
	return slices.ContainsFunc(t.forward().all(), func(r xtRule) bool { return r.action().deniesAll(t.actions, 0) })
}

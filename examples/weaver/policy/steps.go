package policy

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// The rules of a tier are ordered, but the kernel's sets are not. The compiler therefore divides
// the rules into groups whose internal order does not matter, and makes each group one Step.

// group is a list of rules with the same action, from policies with the same subject. Rules of
// different subjects are kept apart, so that a rule for all pods is stored once, and not once for
// every namespace that also has a policy of its own. Mirrored rules have no such subject.
type group []activeRule

// groupRules divides ordered rules into few groups. A rule moves ahead into an earlier group unless
// it would overtake a rule that has another action and might match the same connection.
func groupRules(rules []activeRule) (groups []group) {
	for _, r := range rules {
		into := -1
		for i, g := range slices.Backward(groups) {
			if g[0].action != r.action {
				if slices.ContainsFunc(g, r.overlaps) {
					break
				}
			} else if p := g[0].policy; r.mirrored || p.Namespaces.equal(r.policy.Namespaces) && p.Pods.equal(r.policy.Pods) {
				into = i
			}
		}
		if into < 0 {
			groups = append(groups, group{r})
		} else {
			groups[into] = append(groups[into], r)
		}
	}
	return groups
}

// overlaps reports whether some connection might match both rules, whatever pods and nodes exist.
func (r activeRule) overlaps(other activeRule) bool {
	return anyPair(r.Ports, other.Ports, (*Port).overlaps) &&
		(len(r.Nodes)+len(other.Nodes) > 0 || anyPair(r.Peers, other.Peers, (*Peer).overlaps))
}

// anyPair reports whether an element of a overlaps an element of b. An empty list overlaps everything.
func anyPair[T any](a, b []T, overlaps func(a, b *T) bool) bool {
	for i := range a {
		for j := range b {
			if overlaps(&a[i], &b[j]) {
				return true
			}
		}
	}
	return len(a) == 0 || len(b) == 0
}

func (p *Port) overlaps(other *Port) bool {
	a, b := p.fixed(), other.fixed()
	return p.Protocol == other.Protocol && (p.Name != "" || other.Name != "" || a.First <= b.Last && b.First <= a.Last)
}

func (p *Peer) overlaps(other *Peer) bool {
	if p.Namespaces == nil && p.Pods == nil && other.Namespaces == nil && other.Pods == nil {
		return p.Block.Overlaps(other.Block)
	}
	return !disjoint(p.Namespaces, other.Namespaces) && !disjoint(p.Pods, other.Pods)
}

// disjoint reports whether two selectors require different values for the same label.
func disjoint(a, b *Selector) bool {
	if a == nil || b == nil || len(*a) == 0 || len(*b) == 0 {
		return false
	}
	return anyPair(*a, *b, func(a, b *Requirement) bool {
		return a.Key == b.Key && a.Operator == In && b.Operator == In &&
			!slices.ContainsFunc(a.Values, func(v string) bool { return slices.Contains(b.Values, v) })
	})
}

// tierChain returns a chain that evaluates the rules of a tier for a subject, and continues with
// next if no rule accepts or denies. A nil chain accepts everything.
func (c *Compiler) tierChain(s acl.Subject, rules []activeRule, pod *Pod, next *chain) *chain {
	if len(rules) == 0 {
		return next
	}
	dir := Direction(s.Direction)
	steps := c.intern(string(c.appendKey(fmt.Appendf(nil, "steps %t", s.Addr.Is6()), dir, rules, pod)), func() *chain {
		ch := &chain{Chain: acl.Chain{Direction: s.Direction, IPv6: s.Addr.Is6()}}
		for _, g := range groupRules(rules) {
			shared := c.sharedChain(dir, g, pod)
			ch.uses, ch.Steps = append(ch.uses, shared), append(ch.Steps, acl.Step{Match: shared.Chain, Action: acl.Action(g[0].action)})
		}
		return ch
	})
	return c.link(dir, steps, next, false)
}

// link returns a chain that calls first, and continues with next; see [acl.Chain.Both].
func (c *Compiler) link(dir Direction, first, next *chain, both bool) *chain {
	return c.intern(fmt.Sprint("link ", first.ID, next.number(), both), func() *chain {
		return &chain{Chain: acl.Chain{Direction: acl.Direction(dir), Tier: first.ID, Next: next.number(), Both: both}, uses: []*chain{first, next}}
	})
}

// sharedChain returns the chain that holds the blocks and entries of a group.
func (c *Compiler) sharedChain(dir Direction, g group, pod *Pod) *chain {
	return c.intern(string(c.appendKey([]byte("shared"), dir, g, pod)), func() *chain { return c.compileGroup(dir, g, pod) })
}

func (c *Compiler) compileGroup(dir Direction, g group, pod *Pod) *chain {
	rules := make([]Rule, len(g))
	for i, r := range g {
		rules[i] = r.withNodes(c.state, func(netip.Addr) bool { return true })
	}
	ch := compile(&c.attributes, dir, "", rules, pod)
	ch.Shared, ch.FirstPort = true, lastPort
	for _, r := range rules {
		ports, names := resolve(dir, r.Ports, pod)
		if len(names) > 0 {
			ports = []acl.PortRange{acl.AllPorts}
		}
		for _, p := range ports {
			ch.FirstPort, ch.LastPort = min(ch.FirstPort, p.First), max(ch.LastPort, p.Last)
		}
	}
	return ch
}

// appendKey appends a text that is equal for pods that can share the compiled form of the rules.
func (c *Compiler) appendKey(key []byte, dir Direction, rules []activeRule, pod *Pod) []byte {
	key = append(key, ' ', byte(dir))
	for _, r := range rules {
		key = binary.AppendUvarint(key, r.policy.revision)
		key = binary.AppendUvarint(key, uint64(r.index))
		key = strconv.AppendBool(strconv.AppendBool(key, r.widened), r.mirrored)
		key = r.appendPorts(append(key, r.action[0]), dir, pod)
		if len(r.Nodes) > 0 {
			key = binary.AppendUvarint(key, c.state.nodesRevision)
		}
	}
	return key
}

// toNodes returns the rules that can match an address that belongs to no pod.
func toNodes(rules []activeRule) []activeRule {
	return slices.DeleteFunc(slices.Clone(rules), func(r activeRule) bool { return len(r.Nodes)+len(r.spans()) == 0 })
}

package policy

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// A pod starts before other nodes learn its address from the API server, and they never learn it
// while the API server or their daemon is down. Their Deny rules cannot match the pod until then.
// The pod's own node knows both ends, so it also enforces the cluster rules of the other end.
//
// Compiling a chain for every remote pod would not scale. Instead, each rule that names a local
// pod as its peer is mirrored: "subject S denies ingress from P" becomes "P denies egress to S".
//
// That leaves two new pods, neither of which is known to the other's node. A pod is therefore
// pending until the API server reports its address, and a pending pod cannot use the ports of Deny
// rules with an address that may belong to another new pod. All nodes receive pod updates in the
// same order, so the node of the later pod knows both pods when that pod's wait ends.

// podCondition restricts a [Peer] in ways that the policies of users cannot express.
type podCondition uint8

const (
	anyPod          podCondition = iota
	isolatedIngress              // a Policy isolates the pod for ingress
	isolatedEgress               // a Policy isolates the pod for egress
	settled                      // the labels of the pod are known, and it is not about to give up its addresses
)

var isolatedFor = [...]podCondition{Ingress: isolatedIngress, Egress: isolatedEgress}

func (c podCondition) matches(s *State, pod *Pod) bool {
	switch c {
	case isolatedIngress:
		return len(s.isolating(Ingress, pod)) > 0
	case isolatedEgress:
		return len(s.isolating(Egress, pod)) > 0
	case settled:
		return !pod.Terminating && !pod.Unknown
	}
	return true
}

func (d Direction) opposite() Direction { return Egress - d }

// internalPolicy owns the rules that the compiler adds. Real policies have a revision above 0.
var internalPolicy = &ClusterPolicy{}

// naming returns the rules of a tier and direction whose peers include an address of a pod, in the
// order of evaluation.
func (s *State) naming(tier Tier, dir Direction, addr netip.Addr, pod *Pod) (list []activeRule) {
	for i := range s.cluster {
		p := &s.cluster[i]
		for j := 0; p.Tier == tier && j < len(p.Rules[dir]); j++ {
			r := activeRule{ClusterRule: &p.Rules[dir][j], policy: p, index: j, action: p.Rules[dir][j].Action}
			if r.action != ActionAccept && r.action != ActionPass {
				r.action = ActionDeny
			}
			if r, ok := r.forPeer(s, dir, addr, pod); ok {
				list = append(list, r)
			}
		}
	}
	return list
}

// mirror returns the rule as its peer sees it: the policy's subject becomes the only peer.
func (r activeRule) mirror() activeRule {
	peers := []Peer{{Namespaces: &r.policy.Namespaces, Pods: &r.policy.Pods}}
	r.ClusterRule, r.mirrored = &ClusterRule{Name: r.Name, Rule: Rule{Peers: peers, Ports: r.Ports}}, true
	return r
}

func (r activeRule) denies() bool { return r.action == ActionDeny }

// mirrorAll mirrors the rules up to the last Deny rule, or all rules if keepAll is set.
func mirrorAll(rules []activeRule, keepAll bool) (list []activeRule) {
	for !keepAll && len(rules) > 0 && !rules[len(rules)-1].denies() {
		rules = rules[:len(rules)-1]
	}
	for _, r := range rules {
		list = append(list, r.mirror())
	}
	return list
}

// mirrorChain returns a chain that denies what the cluster rules of other pods deny to a subject, or
// nil if no Deny rule names the subject as its peer.
func (c *Compiler) mirrorChain(s acl.Subject, pod *Pod) *chain {
	dir := Direction(s.Direction).opposite()
	admin, baseline := c.state.naming(Admin, dir, s.Addr, pod), c.state.naming(Baseline, dir, s.Addr, pod)
	last := mirrorAll(baseline, false)
	if len(last) > 0 { // the Baseline tier does not apply to isolated pods
		isolated := Rule{Peers: []Peer{{Namespaces: &Selector{}, only: isolatedFor[dir]}}}
		last = slices.Insert(last, 0, activeRule{ClusterRule: &ClusterRule{Rule: isolated}, policy: internalPolicy, action: ActionPass})
	}
	return c.tierChain(s, mirrorAll(admin, len(last) > 0), pod, c.tierChain(s, last, pod, nil))
}

// pendingSubnets returns the subnets of a local pod whose address the API server has not reported.
func (s *State) pendingSubnets(addr netip.Addr, pod *Pod) []netip.Prefix {
	if o := s.objects[pod.NamespacedName]; !pod.Unknown && o != nil && slices.Contains(o.Addrs, addr) {
		return nil
	}
	for _, id := range s.local[pod.NamespacedName] {
		if e := s.endpoints[id]; slices.Contains(e.Addrs, addr) {
			return e.Subnets
		}
	}
	return nil
}

// pendingRules returns the Deny rules that may apply between a pod and another pod that is not known
// yet: the pod's own rules that select pods, and the mirrored rules.
func (s *State) pendingRules(dir Direction, addr netip.Addr, pod *Pod) (list []activeRule) {
	selectsPods := func(p Peer) bool { return p.Namespaces != nil }
	for _, tier := range []Tier{Admin, Baseline} {
		for _, r := range s.activeRules(tier, dir, pod) {
			if r.denies() && slices.ContainsFunc(r.Peers, selectsPods) {
				list = append(list, r)
			}
		}
		for _, r := range s.naming(tier, dir.opposite(), addr, pod) {
			if r.denies() {
				list = append(list, r.mirror())
			}
		}
	}
	return list
}

// pendingChain returns a chain that denies the ports of pendingRules for addresses that may belong to
// new pods, and otherwise continues with next. It returns next if the pod has nothing to wait for.
func (c *Compiler) pendingChain(s acl.Subject, pod *Pod, next *chain) *chain {
	dir, subnets := Direction(s.Direction), c.state.pendingSubnets(s.Addr, pod)
	if len(subnets) == 0 {
		return next
	}
	rules := c.state.pendingRules(dir, s.Addr, pod)
	if len(rules) == 0 {
		return next
	}
	known := &ClusterRule{Rule: Rule{Peers: []Peer{{Namespaces: &Selector{}, only: settled}}}, Nodes: []Selector{{}}}
	exempt := c.sharedChain(dir, group{{ClusterRule: known, policy: internalPolicy, index: 1, action: ActionPass}}, pod)
	var peers []Peer
	for _, subnet := range subnets {
		peers = append(peers, Peer{Block: subnet})
	}
	for i, r := range rules {
		rules[i].ClusterRule = &ClusterRule{Rule: Rule{Peers: peers, Ports: widen(r.Ports)}}
	}
	key := c.appendKey(fmt.Append(nil, "pending ", subnets), dir, rules, pod)
	denied := c.intern(string(key), func() *chain { return c.compileGroup(dir, rules, pod) })
	steps := c.intern(fmt.Sprint("pending steps ", s.Addr.Is6(), exempt.ID, denied.ID), func() *chain {
		list := []acl.Step{{Match: exempt.Chain, Action: acl.Pass}, {Match: denied.Chain, Action: acl.Deny}}
		return &chain{Chain: acl.Chain{Direction: s.Direction, IPv6: s.Addr.Is6(), Steps: list}, uses: []*chain{exempt, denied}}
	})
	// The sets hold the addresses of all nodes. They are kept for the next pod, which would
	// otherwise have to wait while they are filled again.
	if before := c.lastPending[dir]; before != exempt {
		exempt.refs++
		c.lastPending[dir], c.released = exempt, append(c.released, before)
	}
	return c.link(dir, steps, next, false)
}

// judgePending denies a connection if the pod that is judged in a direction is pending, and its peer
// may be a new pod that a Deny rule is about. The rule may belong to either end.
func (d *Decision) judgePending(s *State, dir Direction, c Connection) {
	addr, other := c.ends(dir)
	pod, peer := s.podAt(addr), s.podAt(other)
	if pod == nil || peer != nil && settled.matches(s, peer) {
		return
	}
	if !slices.ContainsFunc(s.pendingSubnets(addr, pod), func(p netip.Prefix) bool { return p.Contains(other) }) {
		return
	}
	if _, isNode := s.NodeAt(other); isNode {
		return
	}
	for _, r := range s.pendingRules(dir, addr, pod) {
		j := &d.Ends[dir]
		if r.mirrored {
			j = &d.Ends[dir.opposite()]
		}
		if matchesPorts(widen(r.Ports), c, nil) && (j.Verdict != Deny || j.Tier == "") {
			*j = Judgement{Verdict: Deny, Pod: j.Pod, Tier: r.policy.Tier, Policy: r.policy.ID(), Rule: r.index, RuleName: r.Name, pending: pod.String()}
		}
	}
}

package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Verdict is the result of a decision.
type Verdict uint8

// Verdicts.
const (
	NoOpinion Verdict = iota // no rule decides and no policy isolates the pod, so the connection passes
	Allow                    // a rule allows the connection
	Deny                     // a cluster rule denies the connection, or a policy isolates the pod and no rule allows it
)

// String returns "no opinion", "allow" or "deny".
func (v Verdict) String() string { return [...]string{"no opinion", "allow", "deny"}[v] }

// Decision is the result of [Decide]. A connection passes if neither end denies it.
type Decision struct {
	Verdict Verdict
	// Self reports that the pod connects to itself, which is always allowed.
	Self bool
	// Node reports that the connection is between a pod and its own node, and is allowed. Only the
	// egress rules of cluster policies can deny such a connection.
	Node bool
	// Ends holds the judgement for each pod, indexed by Direction: Egress for the source and
	// Ingress for the destination.
	Ends [2]Judgement
}

// Judgement is the part of a [Decision] for one pod.
type Judgement struct {
	Verdict Verdict
	Pod     NamespacedName // zero if the address belongs to no pod
	// Policy and Rule name the rule that allows or denies the connection: Rule is its index in the
	// policy's list for the direction. For a cluster policy, Policy is its [ClusterPolicy.ID].
	Policy NamespacedName
	Rule   int
	// Isolating are the policies that isolate the pod, if Verdict is Deny for lack of a rule.
	Isolating []NamespacedName
	// Tier and RuleName are set if a rule of a cluster policy decides. RuleName may be empty.
	Tier     Tier
	RuleName string

	passed  []string // the Pass rules that matched
	pending string   // the pod that waits, if the verdict is from judgePending
}

// Decide returns the verdict for a new connection. Replies are part of the connection and need no
// separate decision.
func Decide(s *State, c Connection) (d Decision) {
	if c.Source == c.Destination {
		return Decision{Self: true}
	}
	source, destination := s.podAt(c.Source), s.podAt(c.Destination)
	if s.runsOn(destination, c.Source) {
		return Decision{Node: true}
	}
	toNode := s.runsOn(source, c.Destination)
	d.Ends[Egress] = judge(s, Egress, source, c, destination, toNode)
	if toNode && d.Ends[Egress].Verdict == NoOpinion {
		return Decision{Node: true}
	}
	d.Ends[Ingress] = judge(s, Ingress, destination, c, destination, false)
	if !toNode {
		d.judgePending(s, Egress, c)
		d.judgePending(s, Ingress, c)
	}
	d.Verdict = max(d.Ends[Egress].Verdict, d.Ends[Ingress].Verdict)
	return d
}

// judge decides for one end of the connection, tier by tier. toNode reports that the subject
// connects to its own node, which the policies of its namespace always allow.
func judge(s *State, dir Direction, subject *Pod, c Connection, destination *Pod, toNode bool) (j Judgement) {
	if subject == nil {
		return j
	}
	j.Pod = subject.NamespacedName
	if j.byTier(s, Admin, dir, subject, c, destination); j.Verdict != NoOpinion {
		return j
	}
	if isolating := s.isolating(dir, subject); len(isolating) == 0 {
		j.byTier(s, Baseline, dir, subject, c, destination)
	} else if !toNode {
		j.byNamespace(s, isolating, dir, c, destination)
	}
	return j
}

// byTier applies the first rule of a tier that matches the connection.
func (j *Judgement) byTier(s *State, tier Tier, dir Direction, subject *Pod, c Connection, destination *Pod) {
	_, other := c.ends(dir)
	peer := s.podAt(other)
	for _, r := range s.activeRules(tier, dir, subject) {
		r, ok := r.forPeer(s, dir, other, peer)
		if !ok || !matchesPorts(r.Ports, c, destination) {
			continue
		}
		if r.action == ActionPass {
			j.passed = append(j.passed, r.String())
			return
		}
		j.Verdict, j.Tier, j.Policy, j.Rule, j.RuleName = Deny, tier, r.policy.ID(), r.index, r.Name
		if r.action == ActionAccept {
			j.Verdict = Allow
		}
		return
	}
}

// byNamespace allows the connection if one of the policies that isolate the pod has a rule for it.
func (j *Judgement) byNamespace(s *State, isolating []selected, dir Direction, c Connection, destination *Pod) {
	j.Verdict = Deny
	for _, p := range isolating {
		j.Isolating = append(j.Isolating, p.NamespacedName)
		for i, r := range p.Rules[dir] {
			if p.applies && r.matches(s, dir, p.Namespace, c, destination) {
				j.Verdict, j.Policy, j.Rule, j.Isolating = Allow, p.NamespacedName, i, nil
				return
			}
		}
	}
}

// selects reports whether the policy isolates a pod in a direction, and whether its rules apply to it. If the labels of the pod
// are unknown, it may be isolated without benefit of the rules.
func (p *Policy) selects(dir Direction, subject *Pod) (isolates, applies bool) {
	if !p.Isolate[dir] {
		return false, false
	}
	applies = p.Pods.matchesPod(subject)
	return applies || subject.Unknown, applies
}

// matchesPorts reports whether the ports of a rule match a connection. An empty list matches.
func matchesPorts(ports []Port, c Connection, destination *Pod) bool {
	return len(ports) == 0 || slices.ContainsFunc(ports, func(p Port) bool { return p.matches(c, destination) })
}

func (r *Rule) matches(s *State, dir Direction, namespace string, c Connection, destination *Pod) bool {
	if !matchesPorts(r.Ports, c, destination) {
		return false
	}
	_, other := c.ends(dir)
	pod := s.podAt(other)
	return len(r.Peers) == 0 || slices.ContainsFunc(r.Peers, func(p Peer) bool { return p.matches(s, namespace, other, pod) })
}

// matches reports whether the peer matches an address, which belongs to pod unless that is nil.
func (p *Peer) matches(s *State, namespace string, addr netip.Addr, pod *Pod) bool {
	if p.Namespaces == nil && p.Pods == nil {
		return p.Block.IsValid() && p.Block.Contains(addr) &&
			!slices.ContainsFunc(p.Except, func(e netip.Prefix) bool { return e.Contains(addr) })
	}
	switch {
	case pod == nil:
		return false
	case p.Namespaces == nil && pod.Namespace != namespace:
		return false
	case p.Namespaces != nil && !p.Namespaces.Matches(s.namespaceLabels(pod.Namespace)):
		return false
	}
	return (p.Pods == nil || p.Pods.matchesPod(pod)) && p.only.matches(s, pod)
}

// String describes the decision with its reason, for instance "denied: policy x/default isolates x/a (ingress), and no rule
// allows the connection".
func (d Decision) String() string {
	switch {
	case d.Verdict == Deny:
		var parts []string
		for _, dir := range []Direction{Egress, Ingress} {
			if d.Ends[dir].Verdict == Deny {
				parts = append(parts, d.Ends[dir].Describe(dir))
			}
		}
		return "denied: " + strings.Join(parts, "; ")
	case d.Verdict == Allow, len(d.Ends[Egress].passed)+len(d.Ends[Ingress].passed) > 0 && !d.Node:
		var parts []string
		for _, dir := range []Direction{Egress, Ingress} {
			parts = append(parts, d.Ends[dir].Describe(dir))
		}
		return "allowed: " + strings.Join(parts, "; ")
	}
	if d.Self {
		return "allowed: no policy isolates a pod from itself"
	}
	if d.Node {
		return "allowed: no policy isolates a pod from its own node"
	}
	return "allowed: no policy isolates either end"
}

// Describe returns the judgement and its reason as text. dir is the direction that was judged.
func (j Judgement) Describe(dir Direction) string {
	if len(j.passed) == 0 {
		return j.reason(dir)
	}
	return j.reason(dir) + ", after Pass by " + strings.Join(j.passed, " and by ")
}

func (j Judgement) reason(dir Direction) string {
	switch {
	case j.Verdict == Allow:
		return fmt.Sprintf("%s of %s by %s", dir, j.Pod, describeRule(j.Policy, j.Rule, j.RuleName))
	case j.pending != "":
		return fmt.Sprintf("the API server has not reported the address of %s yet, and its peer may be a new pod to which %s applies (%s)",
			j.pending, describeRule(j.Policy, j.Rule, j.RuleName), dir)
	case j.Verdict == Deny && j.Tier != "":
		return fmt.Sprintf("%s denies %s of %s", describeRule(j.Policy, j.Rule, j.RuleName), dir, j.Pod)
	case j.Verdict == Deny && len(j.Isolating) == 1:
		return fmt.Sprintf("policy %s isolates %s (%s), and has no rule for the connection", j.Isolating[0], j.Pod, dir)
	case j.Verdict == Deny:
		names := make([]string, len(j.Isolating))
		for i, n := range j.Isolating {
			names[i] = n.String()
		}
		return fmt.Sprintf("policies %s isolate %s (%s), and none has a rule for the connection", strings.Join(names, ", "), j.Pod, dir)
	case j.Pod == NamespacedName{}:
		return fmt.Sprintf("%s is not judged, since the address belongs to no pod", dir)
	}
	return fmt.Sprintf("no policy isolates %s (%s)", j.Pod, dir)
}

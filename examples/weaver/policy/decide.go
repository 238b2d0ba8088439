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
	NoOpinion Verdict = iota // no policy isolates the pod, so the connection passes
	Allow                    // a rule allows the connection
	Deny                     // a policy isolates the pod, and no rule allows the connection
)

// String returns "no opinion", "allow" or "deny".
func (v Verdict) String() string { return [...]string{"no opinion", "allow", "deny"}[v] }

// Decision is the result of [Decide]. A connection passes if neither end denies it.
type Decision struct {
	Verdict Verdict
	// Self reports that the pod connects to itself, which is always allowed.
	Self bool
	// Node reports that the connection is between a pod and its own node, which is always allowed.
	Node bool
	// Ends holds the judgement for each pod, indexed by Direction: Egress for the source and
	// Ingress for the destination.
	Ends [2]Judgement
}

// Judgement is the part of a [Decision] for one pod.
type Judgement struct {
	Verdict Verdict
	Pod     NamespacedName // zero if the address belongs to no pod
	// Policy and Rule name the rule that allows the connection: Rule is its index in the policy's list for the direction.
	Policy NamespacedName
	Rule   int
	// Isolating are the policies that isolate the pod, if Verdict is Deny.
	Isolating []NamespacedName
}

// Decide returns the verdict for a new connection. Replies are part of the connection and need no
// separate decision.
func Decide(s *State, c Connection) (d Decision) {
	if c.Source == c.Destination {
		return Decision{Self: true}
	}
	source, destination := s.podAt(c.Source), s.podAt(c.Destination)
	if source.on(c.Destination) || destination.on(c.Source) {
		return Decision{Node: true}
	}
	d.Ends[Egress] = judge(s, Egress, source, c, destination)
	d.Ends[Ingress] = judge(s, Ingress, destination, c, destination)
	d.Verdict = max(d.Ends[Egress].Verdict, d.Ends[Ingress].Verdict)
	return d
}

// judge decides for one end of the connection.
func judge(s *State, dir Direction, subject *Pod, c Connection, destination *Pod) (j Judgement) {
	if subject == nil {
		return j
	}
	j.Pod = subject.NamespacedName
	for _, p := range s.policies[subject.Namespace] {
		isolates, applies := p.selects(dir, subject)
		if !isolates {
			continue
		}
		j.Verdict = Deny
		j.Isolating = append(j.Isolating, p.NamespacedName)
		if !applies {
			continue
		}
		for i, r := range p.Rules[dir] {
			if r.allows(s, dir, p.Namespace, c, destination) {
				return Judgement{Verdict: Allow, Pod: j.Pod, Policy: p.NamespacedName, Rule: i}
			}
		}
	}
	return j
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

func (r *Rule) allows(s *State, dir Direction, namespace string, c Connection, destination *Pod) bool {
	if len(r.Ports) > 0 && !slices.ContainsFunc(r.Ports, func(p Port) bool { return p.matches(c, destination) }) {
		return false
	}
	other := c.Source
	if dir == Egress {
		other = c.Destination
	}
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
	return p.Pods == nil || p.Pods.matchesPod(pod)
}

// String describes the decision with its reason, for instance "denied: policy x/default isolates x/a (ingress), and no rule
// allows the connection".
func (d Decision) String() string {
	switch d.Verdict {
	case Deny:
		var parts []string
		for _, dir := range []Direction{Egress, Ingress} {
			if d.Ends[dir].Verdict == Deny {
				parts = append(parts, d.Ends[dir].Describe(dir))
			}
		}
		return "denied: " + strings.Join(parts, "; ")
	case Allow:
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
	switch {
	case j.Verdict == Allow:
		return fmt.Sprintf("%s of %s by rule %d of policy %s", dir, j.Pod, j.Rule+1, j.Policy)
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

package flows

import (
	"cmp"
	"maps"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/flowlog"
)

// The directions of a policy rule.
const (
	Ingress = "ingress"
	Egress  = "egress"
)

// The values of flowlog.Rule.Policy for a connection that a container's access rules have denied. The names of
// network policies contain a slash, so they cannot be confused with these values.
const (
	AllowFrom = "allow-from"
	AllowTo   = "allow-to"
)

const (
	// maxRules limits the rules with their own counters on a host, and hence the metrics' labels.
	maxRules    = 1000
	otherPolicy = "other"
	denyAction  = string(policy.ActionDeny)
)

type ruleKey struct {
	policy, direction string
	rule              int
}

func keyOf(r api.RuleStats) ruleKey { return ruleKey{r.Policy, r.Direction, r.Rule} }

// rule returns the counters of a rule.
func (s *Store) rule(r flowlog.Rule, direction string) *api.RuleStats {
	key := ruleKey{r.Policy, direction, r.Number}
	if s.rules[key] == nil && len(s.rules) >= maxRules {
		key = ruleKey{otherPolicy, direction, min(r.Number, 1)}
		if r.Action == denyAction {
			key.rule = 0
		}
		r = flowlog.Rule{}
	}
	// With another name or action, the position holds another rule, whose counters start at zero.
	if old := s.rules[key]; old == nil || old.Name != r.Name || old.Action != r.Action {
		s.rules[key] = &api.RuleStats{Policy: key.policy, Direction: key.direction, Rule: key.rule, Name: r.Name, Action: r.Action}
	}
	return s.rules[key]
}

// Rules returns the counters of the rules that have applied to this host's pods.
func (s *Store) Rules() (list []api.RuleStats) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.rules {
		list = append(list, *r)
	}
	return sumRules(list)
}

// KeepRules drops the counters of all rules except the given ones.
func (s *Store) KeepRules(existing []api.RuleStats) {
	keep := map[ruleKey]bool{}
	for _, r := range existing {
		keep[keyOf(r)] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.rules, func(k ruleKey, _ *api.RuleStats) bool { return !keep[k] && k.policy != otherPolicy })
}

// sumRules adds up the entries for the same rule. It sorts a policy's denials after its rules.
func sumRules(list []api.RuleStats) (sums []api.RuleStats) {
	slices.SortStableFunc(list, func(a, b api.RuleStats) int {
		return cmp.Or(cmp.Compare(a.Policy, b.Policy), -cmp.Compare(a.Direction, b.Direction), cmp.Compare(uint(a.Rule-1), uint(b.Rule-1)))
	})
	for _, r := range list {
		if last := len(sums) - 1; last >= 0 && keyOf(sums[last]) == keyOf(r) {
			sums[last].Connections += r.Connections
			sums[last].Packets += r.Packets
			sums[last].Bytes += r.Bytes
		} else {
			sums = append(sums, r)
		}
	}
	return sums
}

package rules

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/phrase"
)

// logWarnings logs the warnings about the lists that a workload has just got. Either state may be nil.
func (m *Manager) logWarnings(before, after *restrictedWorkload) {
	if after == nil {
		return
	}
	for dir, l := range after.lists {
		if l != nil && len(l.warnings) > 0 && (before == nil || before.lists[dir] != l) {
			m.cfg.Log.Warn("doubtful access rule", "container", after.id, "list", listNames[dir], "warning", l.warnings[0])
		}
	}
}

// doubts returns a problem for each list with warnings. Docker and CNI have no way to show a warning when they attach a
// container. The replicas of a service share their list, and get one problem. The caller holds mu.
func (m *Manager) doubts() (problems []problem.Problem) {
	users := map[*list][]string{}
	for _, w := range m.byPort {
		for _, l := range w.lists {
			if l != nil && len(l.warnings) > 0 {
				users[l] = append(users[l], w.id)
			}
		}
	}
	bySubject := map[string]problem.Problem{}
	for l, ids := range users {
		first, name := slices.Min(ids), listNames[l.key.dir]
		subject := first + " " + name
		bySubject[subject] = problem.RulesDoubtful.New(subject, "in the %s list of %s, %s", name, phrase.AndMore(first, len(ids)), l.warnings[0])
	}
	for _, subject := range slices.Sorted(maps.Keys(bySubject)) {
		problems = append(problems, bySubject[subject])
	}
	return problems
}

// missingRefusals returns a problem if a list asks for refusals that this host cannot send. The caller holds mu.
func (m *Manager) missingRefusals() []problem.Problem {
	var ids []string
	for _, w := range m.byPort {
		if l := w.lists[acl.Egress]; l != nil && l.refuse {
			ids = append(ids, w.id)
		}
	}
	if m.logFailure == nil || len(ids) == 0 {
		return nil
	}
	workloads := phrase.AndMore(slices.Min(ids), len(ids))
	return []problem.Problem{problem.RefusalFailed.New("", "the denied packets of %s are dropped instead of refused: %v", workloads, m.logFailure)}
}

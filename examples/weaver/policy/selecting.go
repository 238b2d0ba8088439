package policy

import "slices"

// Selecting returns the policies that select a pod in one direction, in the order of their evaluation: the Admin
// tier, the policies of the pod's namespace, and the Baseline tier. A cluster policy is named by its [ClusterPolicy.ID].
func (s *State) Selecting(name NamespacedName, dir Direction) (list []NamespacedName) {
	pod := s.pod(name)
	if pod == nil {
		return nil
	}
	for _, r := range s.activeRules(Admin, dir, pod) {
		list = append(list, r.policy.ID())
	}
	for _, p := range s.isolating(dir, pod) {
		list = append(list, p.NamespacedName)
	}
	for _, r := range s.activeRules(Baseline, dir, pod) {
		list = append(list, r.policy.ID())
	}
	return slices.Compact(list)
}

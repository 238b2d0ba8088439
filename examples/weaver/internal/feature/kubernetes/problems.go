package kubernetes

import (
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// policyProblems returns the problems of network policies.
func (f *Feature) policyProblems() []problem.Problem {
	st := f.enforcer.Status()
	list := problems.OfPolicies(st)
	// A cluster often has no policies, or none for the pods of one node. A file was given in order to restrict something.
	if f.cfg.Addon == nil && st.Synced && st.Isolated == 0 {
		if why := f.whyUnused(); why != "" {
			list = append(list, problems.PolicyUnused.New("", "the network policies cover no container on this host: %s", why))
		}
	}
	if st.Isolated > 0 && f.cfg.ExcludesBackstop() {
		list = append(list, problem.GuardInactive.New("", "a firewall flush suspends the network policies, because their backstop needs tcx (Linux 6.6)"))
	}
	if err := f.metricsErr.Load(); err != nil {
		list = append(list, problems.MetricsUnserved.New(f.cfg.PolicyMetricsAddr, "the metrics of network policies are not served: %v", *err))
	}
	return list
}

// whyUnused explains why the policies isolate no container. It returns "" if the host has no containers yet.
func (f *Feature) whyUnused() string {
	workloads := f.core.Workloads()
	switch {
	case f.policyCount() == 0:
		return "the file has no policies"
	case len(workloads) == 0:
		return ""
	case !slices.ContainsFunc(workloads, func(w node.Workload) bool { return isEndpoint(f.core.Attachments().Describe(w)) }):
		return "they apply only to Kubernetes pods, and no container is a pod"
	}
	return "they select none of the pods"
}

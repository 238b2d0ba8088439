package problems

import (
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// OfProgram returns a problem if the daemon's executable has been replaced.
func OfProgram(replaced bool) []problem.Problem {
	if !replaced {
		return nil
	}
	return []problem.Problem{Outdated.New("", "the program was upgraded or replaced, but the old version is still running")}
}

// OfGaps returns a problem for each gap.
func OfGaps(gaps []api.ProtectionGap) (list []problem.Problem) {
	for _, gap := range gaps {
		kind := ProtectionWeak
		if gap.Mistake {
			kind = ProtectionMissing
		}
		list = append(list, kind.New("", "%s", gap.Text))
	}
	return list
}

// OfPolicies returns the problems of the enforcer.
func OfPolicies(s enforce.Status) []problem.Problem {
	return slices.Concat(PolicyFailed.NewEach(s.Faults...), PolicyDegraded.NewEach(s.Problems...))
}

// OfCluster returns the problems of the Kubernetes add-on.
func OfCluster(s api.ClusterStatus) []problem.Problem {
	return slices.Concat(KubernetesFailed.NewEach(s.Problems...), KubernetesIncomplete.NewEach(s.Warnings...))
}

// OfDocker returns a problem for each warning about Docker's networks and labels.
func OfDocker(warnings []string) []problem.Problem {
	return DockerMisconfigured.NewEach(warnings...)
}

// OfFlows returns the problems of the recorder and the exporter.
func OfFlows(s api.FlowStatus) (list []problem.Problem) {
	if s.Recorder.Fault != "" {
		list = append(list, FlowsUnrecorded.New("", "connections are not recorded: %s", s.Recorder.Fault))
	}
	if s.Export != nil && s.Export.Fault != "" {
		list = append(list, FlowsUnexported.New("", "flow records do not reach the IPFIX collector: %s", s.Export.Fault))
	}
	return list
}

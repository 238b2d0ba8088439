// Package problems defines the kinds of problems that the daemon and its features add to the node's list,
// and reads that list from a report. A feature adds its problems with node.Hooks.Problems.
package problems

import "github.com/overweave/overweave/fastdp/node/problem"

// These are the daemon's kinds. Add each new kind to [Kinds].
var (
	Outdated = problem.Kind{
		Code:    "daemon-outdated",
		Meaning: "The program was upgraded or replaced, but the old version is still running",
		Remedy:  "restart the daemon (systemctl restart weaver, or weave daemon restart)",
	}
	ProtectionMissing = problem.Kind{
		Code:    "protection-missing",
		Meaning: "The configuration asks for encryption or authentication, but a mistake keeps it from taking effect",
		Remedy:  "correct the setting and restart the daemon, unless the message has other advice",
	}
	ProtectionWeak = problem.Kind{
		Code:    "protection-weak",
		Meaning: "Encryption or authentication is weaker than it could be, perhaps on purpose",
		Remedy:  "change the setting, unless it is deliberate",
		Warning: true,
	}
	PolicyFailed = problem.Kind{
		Code:    "policy-failed",
		Meaning: "Network policies are not enforced, or not for all pods",
		Remedy:  "remove the cause, and do not rely on the policies until then",
	}
	PolicyDegraded = problem.Kind{
		Code:    "policy-degraded",
		Meaning: "A network policy is stricter than it was written, or denials or policies cannot be stored",
		Remedy:  "remove the unsupported part from the policy, or remove the cause",
	}
	PolicyUnused = problem.Kind{
		Code:    "policy-unused",
		Meaning: "The file of --network-policies restricts none of the containers on this host",
		Remedy:  "list the pods in the file, and check the selectors; to separate other containers, use `weaver network create`",
		Warning: true,
	}
	MetricsUnserved = problem.Kind{
		Code:    "metrics-unserved",
		Meaning: "The additional address for the metrics of network policies cannot be opened",
		Remedy:  "free the port and restart the daemon, or scrape the daemon's own metrics port",
		Warning: true,
	}
	KubernetesFailed = problem.Kind{
		Code:    "kubernetes-failed",
		Meaning: "The add-on cannot reach the API server, or cannot set up the node",
		Remedy:  "remove the cause; the add-on keeps retrying",
	}
	PodRangeDiffers = problem.Kind{
		Code:    "pod-range-differs",
		Meaning: "The node's podCIDR is outside the add-on's pod range, so kube-proxy may not recognize the pods",
		Remedy: "set kube-proxy's clusterCIDR to the pod range, with detectLocalMode ClusterCIDR, and then ignore this warning; " +
			"do not change IPALLOC_RANGE, which takes a new installation of the add-on",
		Warning: true,
	}
	KubernetesIncomplete = problem.Kind{
		Code:    "kubernetes-incomplete",
		Meaning: "An optional part of the add-on is not working, such as host ports",
		Remedy:  "add the missing part if pods need it",
		Warning: true,
	}
	DockerUnreachable = problem.Kind{
		Code:    "docker-unreachable",
		Meaning: "--plugin or --proxy is set, but the daemon is not connected to Docker",
		Remedy:  "start Docker, or correct --docker-api",
		Warning: true,
	}
	DockerMisconfigured = problem.Kind{
		Code:    "docker-misconfigured",
		Meaning: "A Docker network or a container's label does not have the effect that it suggests",
		Remedy:  "create the network or the container again with the right options",
		Warning: true,
	}
	DockerPluginOff = problem.Kind{
		Code:    "docker-plugin-off",
		Meaning: "Containers are in Docker networks of the driver, but the daemon runs without --plugin",
		Remedy:  `run "weaver set --plugin", or remove the containers and their networks`,
	}
	ContainerWaiting = problem.Kind{
		Code:    "container-waiting",
		Meaning: "A Docker container with a restart policy is down, because its network was not ready when Docker started it",
		Remedy:  `remove the cause, and the daemon starts the container; to keep it down, run "docker update --restart no" on it`,
	}
	ContainerNotStarted = problem.Kind{
		Code:    "container-not-started",
		Meaning: "A Docker container with a restart policy has waited for its network, and the daemon cannot start it",
		Remedy:  "remove the cause, and create the container again",
	}
	FlowsUnrecorded = problem.Kind{
		Code:    "flows-unrecorded",
		Meaning: "--flow-records is set, but connections are not recorded",
		Remedy:  "remove the cause that the message names, and restart the daemon",
	}
	FlowsUnexported = problem.Kind{
		Code:    "flows-unexported",
		Meaning: "Flow records do not reach the IPFIX collector",
		Remedy:  "start the collector, or correct its address",
	}
	NoDNSRelay = problem.Kind{
		Code:    "dns-relay-failed",
		Meaning: "The DNS relay of a Podman container could not be started again after a restart of the daemon",
		Remedy:  "let the DNS server listen on port 53 of the overlay, or restart the container",
	}
)

// Kinds returns the kinds of the node, followed by the kinds of the daemon.
func Kinds() []problem.Kind {
	return append(problem.Kinds(),
		Outdated,
		ProtectionMissing, ProtectionWeak, PolicyFailed, PolicyDegraded, PolicyUnused, MetricsUnserved,
		KubernetesFailed, KubernetesIncomplete, PodRangeDiffers, DockerUnreachable, DockerMisconfigured, DockerPluginOff,
		ContainerWaiting, ContainerNotStarted, FlowsUnrecorded, FlowsUnexported,
		HostDNSNoAddress, HostDNSNoResolved, HostDNSFailed, HostDNSFallback, HostDNSBypassed,
		NoDNSRelay,
		ServiceDown, ServiceMisconfigured, ServiceOutdated, ServiceDisabled,
	)
}

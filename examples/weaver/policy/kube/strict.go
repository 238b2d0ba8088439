package kube

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	kubejson "sigs.k8s.io/json"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/policy"
)

// maxPriority is the highest priority that the CRD of ClusterNetworkPolicy admits.
const maxPriority = 1000

// apiVersions lists the kinds that are read, with their known API versions. Calico and Antrea
// define kinds named NetworkPolicy too, with other semantics.
var apiVersions = map[string][]string{
	"Namespace":            {"v1"},
	"Pod":                  {"v1"},
	"NetworkPolicy":        {"networking.k8s.io/v1", "extensions/v1beta1"},
	"ClusterNetworkPolicy": {"policy.networking.k8s.io/v1beta1", "policy.networking.k8s.io/v1alpha2"},
}

// skippedKinds are the built-in kinds that commonly share a manifest with policies. Any other kind
// might be a misspelled policy, or a policy for another network plugin.
var skippedKinds = strings.Fields(`ClusterRole ClusterRoleBinding ConfigMap CronJob DaemonSet Deployment
	EndpointSlice Endpoints Event HorizontalPodAutoscaler Ingress IngressClass Job LimitRange Node
	PersistentVolume PersistentVolumeClaim PodDisruptionBudget PriorityClass ReplicaSet
	ReplicationController ResourceQuota Role RoleBinding Secret Service ServiceAccount StatefulSet
	StorageClass`)

func checkKind(kind, apiVersion string) error {
	item := strings.TrimSuffix(kind, "List")
	known := apiVersions[item]
	switch {
	case kind == "":
		return errors.New(`"kind" is missing; the file may be truncated`)
	case kind == "List", slices.Contains(skippedKinds, item):
	case known == nil:
		return fmt.Errorf("unsupported kind %.60q (supported: Namespace, Pod, Node, NetworkPolicy, ClusterNetworkPolicy, List)", kind)
	case apiVersion != "" && !slices.Contains(known, apiVersion):
		return fmt.Errorf("%s: unsupported apiVersion %.60q (supported: %s)", kind, apiVersion, strings.Join(known, ", "))
	}
	return nil
}

// unmarshalStrict decodes like the API server with strict field validation: keys are case-sensitive,
// and duplicate keys are errors. So are unknown fields, unless tolerated accepts their path.
func unmarshalStrict(raw []byte, v any, tolerated func(path string) bool) error {
	violations, err := kubejson.UnmarshalStrict(raw, v)
	if err != nil {
		return err
	}
	for _, err := range violations {
		field, ok := errors.AsType[kubejson.FieldError](err)
		if !ok || !strings.HasPrefix(err.Error(), "unknown field") || !tolerated(field.FieldPath()) {
			return fmt.Errorf("%.300s", err)
		}
	}
	return nil
}

// podFields are the fields of a pod's spec and status that affect policies, and the fields of its
// metadata that are sometimes put into the spec by mistake.
var podFields = []string{
	"spec.hostNetwork", "spec.containers", "spec.initContainers", "spec.labels", "spec.namespace",
	"status.phase", "status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs",
}

// isNewerField reports whether an unknown field of a pod or namespace can be ignored. Most releases
// of Kubernetes add fields to the spec and status, and the cluster may be newer than this program.
func isNewerField(path string) bool {
	return (strings.HasPrefix(path, "spec.") || strings.HasPrefix(path, "status.")) &&
		!slices.ContainsFunc(podFields, func(field string) bool { return userinput.Resembles(path, field) })
}

// checkObject rejects objects that decode without an error but cannot mean what their author
// intended.
func checkObject(raw []byte, object meta.Object) error {
	if ns := object.GetNamespace(); ns != "" && len(content.IsDNS1123Label(ns)) > 0 {
		return errors.New("invalid namespace: want lower-case letters, digits and hyphens")
	}
	if len(content.IsDNS1123Subdomain(object.GetName())) > 0 {
		return errors.New("invalid name: want lower-case letters, digits, hyphens and dots")
	}
	switch o := object.(type) {
	case *networking.NetworkPolicy:
		return cmp.Or(checkLabels("spec.podSelector.matchLabels", o.Spec.PodSelector.MatchLabels), checkPolicy(raw, o))
	case *clusterPolicy:
		return checkClusterPolicy(o)
	case *core.Pod:
		if _, err := netip.ParseAddr(o.Status.PodIP); err != nil && o.Status.PodIP != "" {
			return fmt.Errorf("status.podIP: invalid IP address %.60q", o.Status.PodIP)
		}
	}
	return checkLabels("metadata.labels", object.GetLabels())
}

// checkLabels rejects labels that the API server would reject. A stray space in a label would
// otherwise keep a policy from selecting its pod.
func checkLabels(field string, labels map[string]string) error {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if len(content.IsLabelKey(key))+len(content.IsLabelValue(labels[key])) > 0 {
			return fmt.Errorf("%s: invalid label %+.320q: %+.70q", field, key, labels[key])
		}
	}
	return nil
}

func checkPolicy(raw []byte, p *networking.NetworkPolicy) error {
	var generic struct{ Spec map[string]any }
	if err := json.Unmarshal(raw, &generic); err != nil {
		return err
	}
	if generic.Spec == nil {
		return errors.New("spec is missing; the file may be truncated")
	}
	// An empty "from:" or "ports:" allows everything, and usually results from a cut or from wrong
	// indentation. An empty list of rules or an empty selector of the policy can only isolate more.
	for _, key := range []string{"ingress", "egress"} {
		if path, found := findNull(generic.Spec[key]); found && path != "" {
			return fmt.Errorf("spec.%s%s has no value; write {} or [] if it is meant to match everything", key, path)
		}
	}
	if _, listed := generic.Spec["egress"]; listed && len(p.Spec.Egress) == 0 && len(p.Spec.PolicyTypes) == 0 {
		return errors.New(`spec.egress is empty, which has no effect without policyTypes; add "policyTypes: [Ingress, Egress]" to deny all egress, or remove it`)
	}
	return nil
}

// checkClusterPolicy rejects missing, unknown and empty fields. Other mistakes in a rule make the
// rule fail closed.
func checkClusterPolicy(p *clusterPolicy) error {
	if p.Spec.Tier != policy.Admin && p.Spec.Tier != policy.Baseline {
		return fmt.Errorf("spec.tier: unknown tier %.60q (valid: Admin, Baseline)", p.Spec.Tier)
	}
	if p.Spec.Priority == nil || *p.Spec.Priority < 0 || *p.Spec.Priority > maxPriority {
		return fmt.Errorf("spec.priority: want a number from 0 to %d", maxPriority)
	}
	if _, err := p.subject(); err != nil {
		return fmt.Errorf("spec.subject: %w", err)
	}
	for dir, rules := range p.rules() {
		for i, raw := range rules {
			var generic any
			if err := cmp.Or(unmarshalStrict(raw, new(clusterRule), nothingTolerated), json.Unmarshal(raw, &generic)); err != nil {
				return fmt.Errorf("spec.%s[%d]: %w", policy.Direction(dir), i, err)
			}
			if path, found := findNull(generic); found {
				return fmt.Errorf("spec.%s[%d]%s has no value", policy.Direction(dir), i, path)
			}
		}
	}
	return nil
}

// findNull returns the path of the first null in a decoded JSON value.
func findNull(v any) (path string, found bool) {
	switch v := v.(type) {
	case nil:
		return "", true
	case []any:
		for i, item := range v {
			if path, found := findNull(item); found {
				return fmt.Sprintf("[%d]%s", i, path), true
			}
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			if path, found := findNull(v[key]); found {
				return "." + key + path, true
			}
		}
	}
	return "", false
}

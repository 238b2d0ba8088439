package kube_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
)

const tiers = `
{kind: Namespace, metadata: {name: shop, labels: {team: shop}}}
---
{kind: Pod, metadata: {name: web, namespace: shop}, status: {podIP: 10.32.0.1, hostIP: 192.0.2.1}}
---
{kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}, status: {podIP: 10.32.0.2}}
---
{kind: Pod, metadata: {name: agent, namespace: shop}, spec: {hostNetwork: true}, status: {podIP: 192.0.2.1, hostIP: 192.0.2.1}}
---
kind: Node
metadata: {name: n1, annotations: {overweave/overlay-address: 10.32.0.9}}
status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
---
{kind: NetworkPolicy, metadata: {name: db, namespace: shop}, spec: {podSelector: {matchLabels: {app: db}}, ingress: [{ports: [{port: 5432}]}]}}
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: platform}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {matchLabels: {team: shop}}}
  ingress:
  - {name: metrics, action: Accept, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 9090}}}]}
  - {action: Pass, from: [{namespaces: {}}]}
  egress:
  - {name: no-kubelet, action: Deny, to: [{nodes: {}}], protocols: [{tcp: {destinationPort: {number: 10250}}}]}
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: default}
spec: {tier: Baseline, priority: 0, subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}
`

func TestExplainTiers(t *testing.T) {
	cluster, err := kube.ReadCluster(strings.NewReader(strings.Replace(tiers, "\n{", "\n---\n{", 1)))
	require.NoError(t, err)
	require.Empty(t, cluster.Problems)
	for connection, want := range map[string]string{
		"shop/web shop/db:9090":    `allowed: no policy isolates shop/web (egress); ingress of shop/db by rule 1 "metrics" of policy Admin/platform`,
		"shop/web shop/db:5432":    `ingress of shop/db by rule 1 of policy shop/db, after Pass by rule 2 of policy Admin/platform`,
		"shop/db shop/web:80":      `denied: rule 1 of policy Baseline/default denies ingress of shop/web, after Pass by rule 2 of policy Admin/platform`,
		"shop/web 192.0.2.1:10250": `denied: rule 1 "no-kubelet" of policy Admin/platform denies egress of shop/web`,
		"shop/web 10.32.0.9:10250": `denied: rule 1 "no-kubelet"`,
		"shop/web 10.32.0.9:80":    `allowed: no policy isolates a pod from its own node`,
		"192.0.2.1 shop/web:80":    `allowed: no policy isolates a pod from its own node`,
		"192.0.2.1 shop/db:9090":   `denied: policy shop/db isolates`, // a pod in the host's network is in no namespace peer
	} {
		from, to, _ := strings.Cut(connection, " ")
		c, err := cluster.State.ParseConnection(from, to)
		require.NoError(t, err)
		text, err := cluster.Explain(c)
		require.NoError(t, err)
		require.Contains(t, text, want, connection)
	}
}

func clusterPolicy(spec string) string {
	return "kind: ClusterNetworkPolicy\nmetadata: {name: p}\nspec: {" + spec + "}\n"
}

const everyPod = "tier: Admin, priority: 1, subject: {namespaces: {}}, "

// unenforceable are the ends of rules that an API server might deliver, with the reported cause.
var unenforceable = map[string]string{
	"to: [{}]":                           "exactly one known field",
	"to: [{namespaces: {}}, {}]":         "to[1]",
	"to: []":                             "must list its peers",
	"from: [{namespaces: {}}]":           "must list its peers",
	"to: [{serviceAccounts: {}}]":        "unknown field",
	"to: [{domainNames: [example.com]}]": "domainNames is not supported",
	"to: [{networks: [10.0.0.0/33]}]":    "not a CIDR",
	"to: [{pods: {}}]":                   "podSelector is missing",
	"to: [{nodes: {matchExpressions: [{key: a, operator: Gt}]}}]":                                "invalid selector",
	"to: [{namespaces: {matchLabels: {a: 'b '}}}]":                                               "invalid selector",
	"to: [{namespaces: {}}], protocols: [{}]":                                                    "protocols[0]",
	"to: [{namespaces: {}}], protocols: [{tcp: {}}]":                                             "either a number or a range",
	"to: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 65616}}}]":             "either a number or a range",
	"to: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 80}, flags: SYN}}]":    "unknown field",
	"to: [{networks: [0.0.0.0/0]}], protocols: [{destinationNamedPort: web}]":                    "no named ports",
	"to: [{namespaces: {}}], protocols: [{udp: {destinationPort: {range: {start: 9, end: 1}}}}]": "either a number or a range",
}

func TestClusterPolicyFailsClosed(t *testing.T) {
	a, b := netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
	decide := func(spec, cause string) policy.Verdict {
		text, err := yaml.YAMLToJSON([]byte(clusterPolicy(spec)))
		require.NoError(t, err)
		p, problems, err := kube.ClusterPolicy(text)
		require.NoError(t, err)
		require.Len(t, problems, 1, spec)
		require.Contains(t, problems[0], cause, spec)
		s := policy.NewState()
		s.SetPod(policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "x", Name: "a"}, Addrs: []netip.Addr{a}})
		s.SetPod(policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "x", Name: "b"}, Addrs: []netip.Addr{b}})
		s.SetClusterPolicies([]policy.ClusterPolicy{p})
		return policy.Decide(s, policy.Connection{Source: a, Destination: b, Protocol: policy.TCP, Port: 80}).Verdict
	}
	for action, want := range map[string]policy.Verdict{"Accept": policy.NoOpinion, "Deny": policy.Deny, "Pass": policy.Deny} {
		for rule, cause := range unenforceable {
			require.Equal(t, want, decide(fmt.Sprintf("%segress: [{action: %s, %s}]", everyPod, action, rule), cause), "%s %s", action, rule)
		}
		rules := ", egress: [{action: " + action + ", to: [{namespaces: {}}]}]"
		require.Equal(t, want, decide("tier: Platform, priority: 1, subject: {namespaces: {}}"+rules, "unknown tier"))
		require.Equal(t, want, decide("tier: Admin, priority: 1, subject: {}"+rules, "subject"))
	}
	require.Equal(t, policy.Deny, decide(everyPod+"egress: [{action: Allow, to: [{networks: [192.0.2.0/24]}]}]", "unknown action"))
}

func TestClusterPolicyInFile(t *testing.T) {
	for spec, cause := range map[string]string{
		"priority: 1, subject: {namespaces: {}}":                                "spec.tier",
		"tier: Admin, subject: {namespaces: {}}":                                "spec.priority",
		"tier: Admin, priority: 1":                                              "spec.subject",
		"tier: Admin, priority: 1, subject: {namespaces: {matchlabels: {}}}":    "matchlabels",
		everyPod + "Egress: []":                                                 "Egress",
		everyPod + "egress: [{action: Deny, to: [{namespace: {}}]}]":            `unknown field "to[0].namespace"`,
		everyPod + "ingress: [{action: Deny, from: [{nodes: {}}]}]":             `unknown field "from[0].nodes"`,
		everyPod + "egress: [{action: Accept, to: [{nodes: {}}], protocols: }]": "protocols has no value",
		everyPod + "egress: [{action: Deny, to: [{nodes: {}}]}]":                "the input has no nodes",
	} {
		_, _, err := kube.Read(strings.NewReader(clusterPolicy(spec)))
		require.ErrorContains(t, err, cause, spec)
	}
}

// TestUnknownPodAndClusterPolicies checks that a pod gains nothing while its labels are unknown.
func TestUnknownPodAndClusterPolicies(t *testing.T) {
	for action, want := range map[string]policy.Verdict{"Accept": policy.NoOpinion, "Deny": policy.Deny, "Pass": policy.Deny} {
		for _, subject := range []string{"{pods: {podSelector: {matchLabels: {a: b}}}}", "{namespaces: {matchLabels: {a: b}}}"} {
			s, _, err := kube.Read(strings.NewReader(clusterPolicy(
				"tier: Admin, priority: 1, subject: " + subject + ", egress: [{action: " + action + ", to: [{networks: [0.0.0.0/0]}]}]")))
			require.NoError(t, err)
			addr := netip.MustParseAddr("10.32.0.1")
			s.Attach(policy.Endpoint{ID: "e", Pod: policy.NamespacedName{Namespace: "x", Name: "new"}, Addrs: []netip.Addr{addr}})
			require.Equal(t, want, policy.Decide(s, policy.Connection{Source: addr, Destination: addr.Next(), Protocol: policy.UDP, Port: 53}).Verdict)
		}
	}
}

func FuzzClusterPolicy(f *testing.F) {
	for rule := range unenforceable {
		text, err := yaml.YAMLToJSON([]byte(clusterPolicy(everyPod + "egress: [{action: Pass, " + rule + "}]")))
		require.NoError(f, err)
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		p, _, err := kube.ClusterPolicy(text)
		if err != nil {
			return
		}
		require.Contains(t, []policy.Tier{policy.Admin, policy.Baseline}, p.Tier)
		c := policy.NewCompiler()
		c.SetClusterPolicies([]policy.ClusterPolicy{p})
		c.Attach(policy.Endpoint{ID: "e", Addrs: []netip.Addr{netip.MustParseAddr("10.32.0.1")}})
		c.Rules()
	})
}

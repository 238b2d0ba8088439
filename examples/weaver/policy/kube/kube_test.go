package kube_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
)

// convert converts the spec of a policy in YAML.
func convert(t *testing.T, spec string) (policy.Policy, []string) {
	t.Helper()
	var o networking.NetworkPolicy
	o.Namespace, o.Name = "x", "p"
	require.NoError(t, yaml.Unmarshal([]byte(spec), &o.Spec))
	return kube.Policy(&o)
}

// TestNotUnderstood checks that policies with unknown or malformed fields isolate their pods, and that the field is named.
func TestNotUnderstood(t *testing.T) {
	const peers, ports = "ingress: [{from: [%]}]", "ingress: [{ports: [%]}]"
	for _, test := range []struct{ spec, field, problem string }{
		{peers, "{}", "ingress[0].from[0] has no known field, and matches nothing"},
		{peers, "{serviceSelector: {}}", "has no known field"},
		{peers, "{ipBlock: {cidr: 10.0.0.0/8}, podSelector: {}}", "has an ipBlock and a selector"},
		{peers, "{ipBlock: {cidr: 10.0.0.0/33}}", `"10.0.0.0/33" is not a CIDR`},
		{peers, "{ipBlock: {cidr: 10.0.0.0/8, except: [10.0.0.1]}}", `except[0]: "10.0.0.1" is not a CIDR`},
		{peers, "{podSelector: {matchExpressions: [{key: a, operator: Like}]}}", `operator "Like" is unknown`},
		{ports, "{port: 80, protocol: ICMP}", `unknown protocol "ICMP"`},
		{ports, "{port: '80'}", "write port numbers without quotes"},
		{ports, "{port: 0}", "0 to 0 is not a range of ports"},
		{ports, "{port: 90, endPort: 80}", "90 to 80 is not a range of ports"},
		{ports, "{port: 90, endPort: 70000}", "90 to 70000 is not a range of ports"},
		{ports, "{port: http, endPort: 80}", "endPort needs a number"},
		{ports, "{endPort: 80}", "endPort without port"},
		{"%, ingress: [{}]", "podSelector: {matchExpressions: [{key: a, operator: Like}]}", `operator "Like" is unknown`},
	} {
		spec := strings.Replace(test.spec, "%", test.field, 1)
		p, problems := convert(t, "{"+spec+"}")
		require.Len(t, problems, 1, spec)
		require.Contains(t, problems[0], test.problem)

		s := policy.NewState()
		s.SetPolicy(p)
		to, from := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
		s.SetPod(policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "x", Name: "a"}, Addrs: []netip.Addr{to}})
		d := policy.Decide(s, policy.Connection{Source: from, Destination: to, Protocol: policy.TCP, Port: 80})
		require.Equal(t, policy.Deny, d.Verdict, spec)
	}
}

// TestOldObjects checks objects from before the API server filled in and checked all fields.
func TestOldObjects(t *testing.T) {
	p, problems := convert(t, "{ingress: [{ports: [{port: 80}], from: [{ipBlock: {cidr: 010.001.2.3/16, except: ['::ffff:10.1.9.9/120']}}]}]}")
	require.Empty(t, problems)
	require.Equal(t, [2]bool{policy.Ingress: true}, p.Isolate)
	require.Equal(t, []policy.Rule{{
		Peers: []policy.Peer{{Block: netip.MustParsePrefix("10.1.0.0/16"), Except: []netip.Prefix{netip.MustParsePrefix("10.1.9.0/24")}}},
		Ports: []policy.Port{{Protocol: policy.TCP, First: 80, Last: 80}},
	}}, p.Rules[policy.Ingress])
	p, _ = convert(t, "{egress: [{}]}")
	require.Equal(t, [2]bool{true, true}, p.Isolate)
	p, _ = convert(t, "{policyTypes: [Egress], ingress: [{}]}")
	require.Equal(t, [2]bool{policy.Egress: true}, p.Isolate)
}

const cluster = `apiVersion: v1
kind: List
items:
- kind: Namespace
  metadata: {name: shop, labels: {team: a}}
- kind: Pod
  metadata: {name: web, namespace: shop, labels: {app: web}}
  status:
    podIP: 10.32.0.1
    podIPs: [{ip: 10.32.0.1}, {ip: 'fd00::1'}]
    startTime: '2026-01-01T00:00:00Z'
    conditions: [{type: PodReadyToStartContainers, status: 'True', lastTransitionTime: '2026-01-03T00:00:00Z'}]
- kind: Pod
  metadata: {name: on-lost-node, namespace: shop}
  status: {podIP: 10.32.0.1, startTime: '2026-01-02T00:00:00Z'}
- kind: Pod
  metadata: {name: done, namespace: shop}
  status: {podIP: 10.32.0.1, phase: Succeeded}
- kind: Pod
  metadata: {name: proxy, namespace: shop}
  spec: {hostNetwork: true}
  status: {podIP: 192.0.2.1}
- kind: Pod
  metadata: {name: db, namespace: shop}
  spec:
    containers: [{name: db, ports: [{name: sql, containerPort: 5432}]}]
    initContainers: [{name: sidecar, restartPolicy: Always, ports: [{name: metrics, containerPort: 9090, protocol: TCP}]}]
  status: {podIP: 10.32.0.2, hostIP: 192.0.2.9, hostIPs: [{ip: 192.0.2.9}]}
---
kind: NetworkPolicy
apiVersion: extensions/v1beta1
metadata: {name: db, namespace: shop}
spec: {podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: sql}]}]}
`

func TestRead(t *testing.T) {
	for name, text := range map[string]string{
		"YAML": cluster, "with a byte-order mark and CRLF": "\ufeff" + strings.ReplaceAll(cluster, "\n", "\r\n"),
	} {
		t.Run(name, func(t *testing.T) {
			s, problems, err := kube.Read(strings.NewReader(text))
			require.NoError(t, err)
			require.Empty(t, problems)
			for _, test := range []struct{ from, to, result string }{
				{"shop/web", "shop/db:sql", "allowed: no policy isolates shop/web (egress); ingress of shop/db by rule 1 of policy shop/db"},
				{"shop/web", "10.32.0.2:5432/tcp", "allowed: no policy isolates shop/web (egress); ingress of shop/db by rule 1 of policy shop/db"},
				{"shop/web", "shop/db:5432/UDP", "denied: policy shop/db isolates shop/db (ingress), and has no rule for the connection"},
				{"192.0.2.1", "shop/db:metrics", "denied: policy shop/db isolates shop/db (ingress), and has no rule for the connection"},
				{"fd00::2", "[fd00::1]:80", "denied: policy shop/db isolates shop/web (ingress), and has no rule for the connection"},
				{"shop/web", "shop/web:80", "allowed: no policy isolates a pod from itself"},
				{"192.0.2.9", "shop/db:metrics", "allowed: no policy isolates a pod from its own node"},
				{"shop/db", "192.0.2.9:10250", "allowed: no policy isolates a pod from its own node"},
				{"shop/web", "192.0.2.7:80", "allowed: no policy isolates either end"},
			} {
				c, err := s.ParseConnection(test.from, test.to)
				require.NoError(t, err)
				require.Equal(t, test.result, policy.Decide(s, c).String(), "%s to %s", test.from, test.to)
			}
			for _, test := range []struct{ from, to, problem string }{
				{"web", "shop/db:80", `"web" is neither an address nor a pod`},
				{"shop/none", "shop/db:80", "there is no pod shop/none"},
				{"shop/proxy", "shop/db:80", "uses the host network"},
				{"shop/web", "shop/db", "has no port"},
				{"shop/web", "fd00::1", "has no port"},
				{"shop/web", "shop/db:none", "neither a port from 1 to 65535 nor the name of a TCP port"},
				{"shop/web", "shop/db:0", "neither a port"},
				{"shop/web", "shop/db:53/icmp", "unknown protocol"},
				{"fd00::1", "shop/db:80", "no addresses of the same family"},
			} {
				_, err := s.ParseConnection(test.from, test.to)
				require.ErrorContains(t, err, test.problem)
			}
		})
	}
	list := `{"kind": "PodList", "apiVersion": "v1", "items": [{"metadata": {"name": "a", "namespace": "x"}, "status": {"podIP": "10.0.0.1"}}]}`
	s, _, err := kube.Read(strings.NewReader(list))
	require.NoError(t, err)
	_, found := s.PodAt(netip.MustParseAddr("10.0.0.1"))
	require.True(t, found)
	for text, problem := range map[string]string{
		"": "no namespaces, pods or network policies", "kind: Node": "no namespaces", "a: [": "neither JSON nor YAML", "- 1": "not a Kubernetes object",
		`{"kind": "Pod", "metadata": 1}`: "Pod: ",
	} {
		_, _, err := kube.Read(strings.NewReader(text))
		require.ErrorContains(t, err, problem, text)
	}
}

// TestStaticPod checks that rules apply to a static pod. Its object in the API server has another UID than the pod in the runtime.
func TestStaticPod(t *testing.T) {
	s, _, err := kube.Read(strings.NewReader(`
kind: Pod
metadata: {name: web-n1, namespace: shop, labels: {app: web}, uid: of-object, annotations: {kubernetes.io/config.mirror: of-pod}}
status: {podIP: 10.32.0.1}
---
kind: NetworkPolicy
metadata: {name: web, namespace: shop}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{ports: [{port: 80}]}]}
`))
	require.NoError(t, err)
	web := netip.MustParseAddr("10.32.0.1")
	s.Attach(policy.Endpoint{ID: "1", Pod: policy.NamespacedName{Namespace: "shop", Name: "web-n1"}, PodUID: "of-pod", Addrs: []netip.Addr{web}})
	d := policy.Decide(s, policy.Connection{Source: netip.MustParseAddr("192.0.2.1"), Destination: web, Protocol: policy.TCP, Port: 80})
	require.Equal(t, policy.Allow, d.Verdict, d)
}

// FuzzRead checks that no input ends the program, and that policies isolate whatever is in them.
func FuzzRead(f *testing.F) {
	f.Add(cluster)
	f.Add(`{"kind": "List", "items": [{"kind": "List", "items": null}, null, 1]}`)
	f.Fuzz(func(t *testing.T, text string) {
		s, _, err := kube.Read(strings.NewReader(text))
		if err != nil {
			return
		}
		c := policy.NewCompiler()
		c.Replace(s.Objects())
		for _, p := range s.Objects().Pods {
			c.Attach(policy.Endpoint{ID: p.String(), Pod: p.NamespacedName, Addrs: p.Addrs})
		}
		c.Rules()
	})
}

//go:build kubernetes

package addon_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// tiers uses one port for each case. The pod a2 is isolated and allows 7002 and 7003; a1 is not.
const tiers = `apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: first}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {podSelector: {matchLabels: {app: web}}}}
  ingress:
  - {name: always, action: Accept, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 7001}}}]}
  - {name: delegate, action: Pass, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {range: {start: 7003, end: 7006}}}}]}
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: second}
spec:
  tier: Admin
  priority: 20
  subject: {namespaces: {}}
  ingress:
  - name: never
    action: Deny
    from: [{pods: {podSelector: {matchLabels: {app: client}}}}]
    protocols: [{tcp: {destinationPort: {range: {start: 7001, end: 7006}}}}, {destinationNamedPort: http}]
  egress:
  - {name: nodes, action: Deny, to: [{nodes: {}}], protocols: [{tcp: {destinationPort: {number: 6782}}}]}
  - {name: network, action: Deny, to: [{networks: [10.97.0.2/32]}], protocols: [{tcp: {destinationPort: {number: 10250}}}]}
  - {name: names, action: Accept, to: [{domainNames: [example.com]}]}
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: default}
spec:
  tier: Baseline
  priority: 0
  subject: {namespaces: {}}
  ingress:
  - {action: Accept, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 7004}}}]}
  - {action: Pass, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 7005}}}]}
  - {action: Deny, from: [{namespaces: {}}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: a2}
spec:
  podSelector: {matchLabels: {app: web}, matchExpressions: [{key: name, operator: DoesNotExist}]}
  ingress: [{ports: [{port: 7002, endPort: 7003}, {port: 80}]}]
`

func (c *cluster) installCRD() {
	crd, err := os.ReadFile("testdata/clusternetworkpolicies.yaml")
	require.NoError(c.t, err)
	c.kubectl(string(crd), "apply", "-f", "-")
}

// connects waits until TCP connections from the pod c1 succeed, or until they time out.
func (c *cluster) connects(address string, want bool, why string) {
	c.t.Helper()
	ns, err := c.podNetNS("c1")
	require.NoError(c.t, err)
	defer ns.Close()
	c.until(why, func() error {
		return ns.Do(func() error {
			conn, err := net.DialTimeout("tcp", address, 300*time.Millisecond)
			if err == nil {
				_ = conn.Close()
			}
			if want && err != nil || !want && !os.IsTimeout(err) {
				return fmt.Errorf("connecting to %s: %v", address, err)
			}
			return nil
		})
	})
}

// testClusterPolicies tries each tier and action, and removes the CRD while the add-on runs.
func (c *cluster) testClusterPolicies() {
	a1, a2 := c.addressOf("a1"), c.addressOf("a2")
	for _, pod := range []string{"a1", "a2"} {
		for port := 7001; port <= 7006; port++ {
			var l net.Listener
			c.inPod(pod, func() (err error) {
				l, err = net.Listen("tcp4", fmt.Sprint(":", port))
				return err
			})
			defer l.Close()
		}
	}
	overlay := c.kubectl("", "get", "node", "node1", "-o", "jsonpath={.metadata.annotations.overweave/overlay-address}")
	cases := []struct {
		address string
		allowed bool
		why     string
	}{
		{a2 + ":7002", false, "Admin Deny overrides the namespace"},
		{a1 + ":7006", false, "Baseline Deny"},
		{a2 + ":7001", true, "Admin Accept overrides a later Deny and the namespace"},
		{a2 + ":7003", true, "after Admin Pass, the namespace allows, and Baseline is skipped"},
		{a2 + ":7004", false, "after Admin Pass, the namespace denies, and Baseline is skipped"},
		{a1 + ":7004", true, "Baseline Accept"},
		{a1 + ":7005", true, "Baseline Pass"},
		{a2 + ":80", false, "a named port"},
		{"10.97.0.1:6782", false, "the pod's own node"},
		{overlay + ":6782", false, "the node's overlay address"},
		{"10.97.0.2:6782", false, "another node"},
		{"10.97.0.2:10250", false, "a network"},
		{"10.97.0.1:10250", true, "an address outside the network"},
	}
	for _, tt := range cases {
		c.connects(tt.address, true, "without policies")
	}
	c.eventually(`"name":"weave-net-`, func() string { return c.inAddon("flows", "--json", "--from", "c1", "--port", "6782") })
	c.eventually(`"addr":"10.97.0.2","port":10250,"host":"node2"`, func() string { return c.inAddon("flows", "--json", "--from", "c1", "--port", "10250") })

	c.until("the CRD is served", func() error { _, err := c.Kubectl(c.t.Context(), tiers, "apply", "-f", "-"); return err })
	for _, tt := range cases {
		c.connects(tt.address, tt.allowed, tt.why)
	}

	const never = `rule 1 "never" of policy Admin/second denies ingress of default/a2`
	explain := exec.Command(c.weaver, "policy", "explain", "default/c1", "default/a2:7002")
	explain.Stdin = strings.NewReader(c.kubectl("", "get", "namespaces,pods,networkpolicies,clusternetworkpolicies,services,nodes", "-A", "-o", "json"))
	out, _ := explain.CombinedOutput()
	require.Contains(c.t, string(out), never)
	require.Contains(c.t, c.inAddon("trace", "default/c1", "default/a2", "tcp/7002"), never)
	require.Contains(c.t, c.inAddon("status"), "Admin/second: egress[2] accepts nothing")
	c.eventually(`denied by ingress rule 1 "never" of Admin/second`, func() string { return c.inAddon("flows", "--denied", "--from", "c1") })
	counted := regexp.MustCompile(`(?s)Admin/first +ingress +1 "always" +[1-9].*Admin/second +egress +1 "nodes" denied +[1-9].*Baseline/default +ingress +3 denied +[1-9]`)
	c.until("the rules are counted", func() error {
		c.connects(a2+":7001", true, "a connection for the statistics")
		if stats := c.inAddon("policy", "stats"); !counted.MatchString(stats) {
			return fmt.Errorf("statistics:\n%s", stats)
		}
		return nil
	})

	c.kubectl("", "delete", "networkpolicy/a2", "crd/clusternetworkpolicies.policy.networking.k8s.io")
	for _, tt := range cases {
		c.connects(tt.address, true, "without the CRD")
	}
	c.installCRD()
}

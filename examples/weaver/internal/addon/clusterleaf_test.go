//go:build kubernetes

package addon_test

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/internal/lab/kube"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
)

// nameServer runs dnsmasq behind a Service. The program is linked dynamically, so the pod runs it in the
// node's file system. The argument is its path.
const nameServer = `apiVersion: v1
kind: Pod
metadata: {name: dns, labels: {app: dns}}
spec:
  nodeName: node1
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  containers:
  - name: dnsmasq
    image: docker.io/library/busybox:1
    imagePullPolicy: Never
    command: [/bin/chroot, /host, %q, --no-daemon, --conf-file=/dev/null, --no-resolv, --no-hosts, --local=/cluster.local/,
      "--host-record=web.default.svc.cluster.local,10.96.0.80", "--host-record=secret.default.svc.cluster.local,10.96.0.83"]
    volumeMounts: [{name: host, mountPath: /host, readOnly: true}]
  volumes: [{name: host, hostPath: {path: /}}]
---
apiVersion: v1
kind: Service
metadata: {name: dns}
spec: {selector: {app: dns}, clusterIP: 10.96.0.10, ports: [{name: udp, port: 53, protocol: UDP}, {name: tcp, port: 53}]}
---
`

// useNameServer gives a pod the resolver configuration that a kubelet with a cluster DNS server would write.
const useNameServer = `spec:
  dnsPolicy: None
  dnsConfig: {nameservers: [10.96.0.10], searches: [default.svc.cluster.local], options: [{name: ndots, value: "5"}]}
`

const leafServices = `apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, clusterIP: 10.96.0.80, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: secret}
spec: {selector: {app: secret}, clusterIP: 10.96.0.83, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: till}
spec: {selector: {app: till}, clusterIP: 10.96.0.84, ports: [{port: 80}]}
`

// leafPolicies lets the pod till reach only DNS and the web servers, which accept no other client. Only
// the web servers may connect to till. The rules select pods, so they fail if an address is translated.
const leafPolicies = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: till}
spec:
  podSelector: {matchLabels: {app: till}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
  egress:
  - {to: [{podSelector: {matchLabels: {app: dns}}}], ports: [{port: 53, protocol: UDP}, {port: 53}]}
  - {to: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: servers}
spec:
  podSelector: {matchExpressions: [{key: app, operator: In, values: [web, dns]}]}
  ingress: [{from: [{podSelector: {matchLabels: {app: till}}}]}]
`

// TestClusterLeaf adds a labelled node behind a NAT to a cluster with a password. The node reaches the other
// nodes only at their ExternalIPs, and nothing reaches the node.
func TestClusterLeaf(t *testing.T) {
	dnsmasq := labtest.RequireTool(t, "dnsmasq", "dnsmasq-base")
	c := newCluster(t, kube.NewPublic)
	c.createSecret()
	c.kubectl(c.manifest(c.weaver, "weaver"), "apply", "-f", "-")
	c.ready()

	leaf, err := c.AddNodeBehindNAT(t.Context(), "overweave/leaf=true")
	require.NoError(t, err)
	c.importImage("weaver", c.weaver, leaf)
	c.kubectl("", "wait", "--for=create", "--timeout=5m", "node/"+leaf.Name)
	c.ready()
	c.checkBehindNAT(leaf)

	objects := fmt.Sprintf(nameServer, dnsmasq)
	for _, pod := range []struct{ name, app, node string }{
		{"web1", "web", "node1"}, {"web2", "web", "node2"}, {"secret", "secret", "node2"},
		{"till", "till", leaf.Name}, {"guest", "guest", leaf.Name},
	} {
		objects += strings.Replace(fmt.Sprintf(web, pod.name, "app: "+pod.app, pod.node, ""), "spec:\n", useNameServer, 1)
	}
	c.kubectl(objects+leafServices, "apply", "-f", "-")
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pods", "--all")
	addr := func(pod string) netip.Addr { return netip.MustParseAddr(c.addressOf(pod)) }

	// Everything that the policies are going to deny works without them.
	c.answers("till", "secret", "secret")
	c.answers("guest", "web", "web1", "web2")
	c.answers("guest", c.addressOf("till"), "till")
	c.answers("secret", c.addressOf("till"), "till")
	const lookUp = "timeout 5 nslookup -type=a web.default.svc.cluster.local"
	out, err := c.in("guest", lookUp)
	require.NoError(t, err)
	require.Contains(t, out, "10.96.0.80")

	c.kubectl(leafPolicies, "apply", "-f", "-")
	c.denied("till", addr("secret"), netip.MustParseAddr("10.96.0.83"))
	c.denied("guest", addr("web1"), addr("web2"), addr("till"), netip.MustParseAddr("10.96.0.80"))
	c.denied("secret", addr("till"))

	for _, server := range []string{"web1", "web2"} {
		c.answers("till", c.addressOf(server), server)
		c.answers("till", "web", server) // by DNS and the Service, until this backend is chosen
		c.answers(server, "10.96.0.84", "till")
	}
	c.answers("guest", "10.96.0.83", "secret")
	out, err = c.in("guest", lookUp)
	require.Error(t, err, "the name server accepts only the pod till: %s", out)
}

// checkBehindNAT checks that a node is a leaf, and has connected through its router with the password.
func (c *cluster) checkBehindNAT(leaf *kube.Node) {
	t := c.t
	own := c.report(leaf)
	require.True(t, paths.IsLeaf(own))
	require.True(t, own.Router.Encryption)
	require.NotContains(t, own.IPAM.Seeds, own.Router.Name)

	router := kube.ExternalAddress(len(c.Nodes)).String()
	connected := false
	for _, n := range c.Nodes[:len(c.Nodes)-1] {
		r := c.report(n)
		require.False(t, paths.IsLeaf(r), n.Name)
		c.until(n.Name+" knows the leaf", func() error {
			r = c.report(n)
			if !slices.ContainsFunc(r.Router.Peers, func(p mesh.PeerStatus) bool { return p.Name == own.Router.Name && p.Leaf }) {
				return fmt.Errorf("its peers are %v", r.Router.Peers)
			}
			return nil
		})

		for _, conn := range r.Router.Connections {
			if conn.Name == own.Router.Name {
				require.Contains(t, fmt.Sprint(conn.Address), router+":", "the connection comes from the router")
				connected = true
			}
		}
	}
	require.True(t, connected, "a node has a connection with the leaf")

	// Otherwise the test would pass without ExternalIPs, or without NAT traversal.
	private := c.kubectl("", "get", "node", leaf.Name, "-o", `jsonpath={.status.addresses[?(@.type=="InternalIP")].address}`)
	for from, addresses := range map[*kube.Node][]string{
		c.Nodes[0]: {private, router},
		leaf:       {kube.Address(1).String(), kube.Address(2).String()},
	} {
		for _, address := range addresses {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := from.DialContext(ctx, "tcp", address+":6783")
			cancel()
			require.Error(t, err, "%s to %s", from.Name, address)
		}
	}
}

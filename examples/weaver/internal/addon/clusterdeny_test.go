//go:build kubernetes

package addon_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

// denials denies port 7100 at the servers, and port 7101 at the clients. Port 7102 shows that the
// probes arrive otherwise. The rule for domain names appears in the status once a node has the policies.
const denials = `apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: servers}
spec:
  tier: Admin
  priority: 1
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: servers}}}
  ingress:
  - action: Deny
    from: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: clients}}}]
    protocols: [{tcp: {destinationPort: {number: 7100}}}, {udp: {destinationPort: {number: 7100}}}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: clients}
spec:
  tier: Admin
  priority: 2
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: clients}}}
  egress:
  - action: Deny
    to: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: servers}}}]
    protocols: [{tcp: {destinationPort: {number: 7101}}}, {udp: {destinationPort: {number: 7101}}}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: web}
spec:
  tier: Admin
  priority: 3
  subject: {pods: {podSelector: {matchLabels: {app: web}}}}
  ingress: [{action: Deny, from: [{pods: {podSelector: {matchLabels: {app: client}}}}]}]
  egress: [{action: Accept, to: [{domainNames: [example.com]}]}]
`

// closeNodePorts is the rule that the manual gives against masquerading.
const closeNodePorts = `apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: node-ports}
spec:
  tier: Admin
  priority: 5
  subject: {namespaces: {}}
  egress:
  - action: Deny
    to: [{nodes: {}}]
    protocols:
    - tcp: {destinationPort: {range: {start: 30000, end: 32767}}}
    - udp: {destinationPort: {range: {start: 30000, end: 32767}}}
`

// prober is a pod with the program in testdata/prober. The arguments are name, namespace, node and targets.
const prober = `apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s}
spec:
  nodeName: %s
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  containers: [{name: prober, image: "docker.io/library/prober:1", imagePullPolicy: Never, args: [%s]}]
---
`

// testDenials checks the moments and the routes at which a Deny rule could fail open.
func (c *cluster) testDenials() {
	c.kubectl("{apiVersion: v1, kind: Namespace, metadata: {name: clients}}\n---\n{apiVersion: v1, kind: Namespace, metadata: {name: servers}}", "create", "-f", "-")
	flows := c.openFlows()
	c.until("the CRD is served", func() error { _, err := c.Kubectl(c.t.Context(), denials, "apply", "-f", "-"); return err })
	for _, node := range []string{"node1", "node2"} {
		c.eventually("Admin/web", func() string { return c.inAddonOn(node, "status") })
	}
	c.checkEnded(flows)
	c.checkNewPods()

	c.connects("10.97.0.1:30080", false, "a NodePort of the client's own node")
	c.connects("10.97.0.2:30080", true, "another node masquerades the client")
	c.kubectl(closeNodePorts, "apply", "-f", "-")
	c.connects("10.97.0.2:30080", false, "the rule for NodePorts")

	// The kernel may lack IPVS, so only kube-proxy's interface is there.
	require.Empty(c.t, c.onNode("ip link add kube-ipvs0 type bridge"))
	c.checkFault("kube-proxy uses IPVS")
	require.Empty(c.t, c.onNode("ip link delete kube-ipvs0"))

	const crd = "crd/clusternetworkpolicies.policy.networking.k8s.io"
	var patch []string
	for i := range strings.Fields(c.kubectl("", "get", crd, "-o", "jsonpath={.spec.versions[*].name}")) {
		patch = append(patch, fmt.Sprintf(`{"op":"replace","path":"/spec/versions/%d/served","value":false}`, i))
	}
	patch = append(patch, `{"op":"add","path":"/spec/versions/-","value":{"name":"v9","served":true,"storage":false,
		"schema":{"openAPIV3Schema":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}}`)
	c.kubectl("", "patch", crd, "--type=json", "-p", "["+strings.Join(patch, ",")+"]")
	c.checkFault("as v9, but this release reads only")
	c.connects("10.97.0.1:30080", false, "the last policies stay in effect")

	c.installCRD()
	c.until("the policies are deleted", func() error {
		_, err := c.Kubectl(c.t.Context(), denials+"---\n"+closeNodePorts, "delete", "--ignore-not-found", "-f", "-")
		return err
	})
	c.connects(c.addressOf("a2")+":80", true, "without the policies")
}

// checkFault checks that status, check and the metrics of the first node report a failure.
func (c *cluster) checkFault(text string) {
	c.eventually(text, func() string { return c.inAddon("status") })
	out, err := c.Kubectl(c.t.Context(), "", "exec", "-n", "kube-system", c.addonOn("node1"), "--", "/usr/bin/weaver", "check")
	require.Error(c.t, err)
	require.Contains(c.t, strings.Join(strings.Fields(out), " "), text)
	client := http.Client{Transport: &http.Transport{DialContext: c.Nodes[0].DialContext, DisableKeepAlives: true}}
	response, err := client.Get("http://10.97.0.1:6782/metrics")
	require.NoError(c.t, err)
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	require.NoError(c.t, err)
	require.Contains(c.t, string(metrics), "\nweaver_policy_faults 1\n")
}

type flow struct{ client, server net.Conn }

// openFlows connects c1 to a2 over TCP and UDP, with ports that suggest the opposite direction.
func (c *cluster) openFlows() []flow {
	client := netip.AddrPortFrom(netip.MustParseAddr(c.addressOf("c1")), 1000)
	server := netip.AddrPortFrom(netip.MustParseAddr(c.addressOf("a2")), 40000)
	var tcp, udp flow
	var l net.Listener
	c.inPod("a2", func() (err error) {
		var errUDP error
		l, err = net.Listen("tcp4", server.String())
		udp.server, errUDP = net.DialUDP("udp4", net.UDPAddrFromAddrPort(server), net.UDPAddrFromAddrPort(client))
		return errors.Join(err, errUDP)
	})
	defer l.Close()
	c.inPod("c1", func() (err error) {
		var errUDP error
		tcp.client, err = net.DialTCP("tcp4", net.TCPAddrFromAddrPort(client), net.TCPAddrFromAddrPort(server))
		udp.client, errUDP = net.DialUDP("udp4", net.UDPAddrFromAddrPort(client), net.UDPAddrFromAddrPort(server))
		return errors.Join(err, errUDP)
	})
	var err error
	tcp.server, err = l.Accept()
	require.NoError(c.t, err)
	for _, f := range []flow{tcp, udp} {
		require.True(c.t, c.carries(f.client, f.server, patience) && c.carries(f.server, f.client, patience))
	}
	return []flow{tcp, udp}
}

func (c *cluster) carries(from, to net.Conn, limit time.Duration) bool {
	_, err := from.Write([]byte{1})
	require.NoError(c.t, err)
	require.NoError(c.t, to.SetReadDeadline(time.Now().Add(limit)))
	_, err = to.Read(make([]byte, 100))
	return err == nil
}

// checkEnded deletes the rules of the server's node, so that its daemon ends the denied connections.
// They must stay ended although the server keeps sending.
func (c *cluster) checkEnded(flows []flow) {
	for _, f := range flows {
		require.True(c.t, c.carries(f.server, f.client, patience), "an established connection survives a new policy")
	}
	require.NoError(c.t, c.Nodes[1].Do(func() error {
		conn := &nftables.Conn{}
		conn.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "overweave-policy-weave"})
		return conn.Flush()
	}))
	c.eventually("escaped the network policies ended", func() string { return c.kubectl("", "logs", "-n", "kube-system", c.addonOn("node2")) })
	for _, f := range flows {
		for range 2 {
			require.False(c.t, c.carries(f.server, f.client, 200*time.Millisecond), "%T", f.client)
			require.False(c.t, c.carries(f.client, f.server, 200*time.Millisecond), "%T", f.client)
		}
		_, _ = f.client.Close(), f.server.Close()
	}
}

// checkNewPods starts clients on the first node and servers on the second: both at once, then beside
// old pods, and finally while the API server is unreachable.
func (c *cluster) checkNewPods() {
	build := exec.CommandContext(c.t.Context(), "go", "build", "-o", c.file("prober"), "./testdata/prober")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := build.CombinedOutput()
	require.NoError(c.t, err, string(out))
	for _, n := range c.Nodes {
		require.NoError(c.t, n.Import(c.t.Context(), "prober", []string{"/usr/bin/weaver"}, image(c.t, c.file("prober"))))
	}
	// A node allocates its lowest free addresses, so clients can try a server before it exists. The addresses
	// of pods that earlier tests have deleted may be freed at any moment, so they are candidates too.
	first := netip.MustParseAddr(c.addressOf("a2"))
	last := first
	var report api.Report
	require.NoError(c.t, json.Unmarshal([]byte(c.inAddonOn("node2", "status", "--json")), &report))
	for _, att := range report.Attachments {
		if len(att.Addresses) > 0 && last.Less(att.Addresses[0].Addr()) {
			last = att.Addresses[0].Addr()
		}
	}
	var targets []string
	for addr := first.Next(); addr.Compare(last.Next().Next()) <= 0; addr = addr.Next() { // there are two servers
		targets = append(targets, addr.String())
	}
	client := func(name string) string {
		return fmt.Sprintf(prober, name, "clients", "node1", strings.Join(targets, ","))
	}
	server := func(name string) string { return fmt.Sprintf(prober, name, "servers", "node2", "") }
	start := func(pods string) {
		c.until("the pods are created", func() error { _, err := c.Kubectl(c.t.Context(), pods, "apply", "-f", "-"); return err })
	}
	// arrived waits until the servers have printed the allowed port for a number of pairs and protocols.
	arrived := func(want int) {
		c.until("the allowed probes arrive", func() error {
			out, _ := c.Nodes[1].Command(c.t.Context(), "sh", "-c", "cat /var/log/pods/servers_*/prober/*.log").CombinedOutput()
			require.NotRegexp(c.t, `/710[01]`, string(out), "a denied probe has passed")
			if strings.Count(string(out), "/7102") < want {
				return fmt.Errorf("want %d lines, got %s", want, out)
			}
			return nil
		})
	}
	c.startPod("spare", "node1") // it holds an address below those of the clients
	start(client("old") + server("old"))
	arrived(2)
	start(server("new"))
	arrived(4)
	start(client("new"))
	arrived(8)

	c.kubectl("", "delete", "pod", "spare")
	c.until("the spare address is free", func() error {
		if out := c.inAddon("ps"); strings.Contains(out, "default/spare") {
			return errors.New(out)
		}
		return nil
	})
	const outage = " INPUT -p tcp --dport 6443 -j DROP"
	require.Empty(c.t, c.onNode("iptables -w -I"+outage))
	func() {
		defer func() { require.Empty(c.t, c.onNode("iptables -w -D"+outage)) }()
		const sandbox = `labels."io.kubernetes.pod.namespace"==clients,labels."io.kubernetes.pod.name"==new,labels."io.cri-containerd.kind"==sandbox`
		require.Empty(c.t, c.onNode("ctr -n k8s.io tasks kill -s KILL $(ctr -n k8s.io containers ls -q '"+sandbox+"')"))
		arrived(12) // from the new address
		time.Sleep(time.Second)
		arrived(12)
	}()
	for _, namespace := range []string{"clients", "servers"} {
		c.kubectl("", "delete", "pods", "--all", "-n", namespace)
	}
}

//go:build kubernetes

package addon_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// eventually waits until the output of a command contains a text.
func (c *cluster) eventually(want string, command func() string) {
	c.t.Helper()
	c.until("output with "+want, func() error {
		if out := command(); !strings.Contains(out, want) {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
}

// onNode runs a shell command on the first node, and returns its output even if it fails.
func (c *cluster) onNode(command string) string {
	out, _ := c.Nodes[0].Command(c.t.Context(), "sh", "-c", command).CombinedOutput()
	return string(out)
}

// inAddon runs weaver in the add-on's pod on the first node, and returns its output even if it fails.
func (c *cluster) inAddon(args ...string) string { return c.inAddonOn("node1", args...) }

// inAddonOn is like inAddon, but runs weaver on the given node.
func (c *cluster) inAddonOn(node string, args ...string) string {
	out, _ := c.Kubectl(c.t.Context(), "", append([]string{"exec", "-n", "kube-system", c.addonOn(node), "--", "/usr/bin/weaver"}, args...)...)
	return out
}

// addonOn returns the name of the add-on's pod on a node.
func (c *cluster) addonOn(node string) string {
	return c.kubectl("", "get", "pods", "-n", "kube-system", "--field-selector=spec.nodeName="+node, "-o", "jsonpath={.items[0].metadata.name}")
}

func (c *cluster) createPod(name, node string) {
	c.kubectl(fmt.Sprintf(web, name, "app: web", node, ""), "apply", "-f", "-")
}

func (c *cluster) startPod(name, node string) {
	c.createPod(name, node)
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pod/"+name)
}

// testBareNodes starts a pod without the standard CNI plugins, and then installs portmap.
func (c *cluster) testBareNodes() {
	c.startPod("bare", "node1")
	c.answers("bare", "127.0.0.1", "bare")
	c.kubectl("", "delete", "pod", "bare")
	require.Contains(c.t, c.inAddon("status"), "portmap is missing")
	require.Contains(c.t, c.onNode("cat /etc/cni/net.d/10-weave.conflist"), `"1.1.0"`)
	require.NoError(c.t, c.Nodes[0].InstallPlugin(c.t.Context(), "portmap"))
	c.eventually("portMappings", func() string { return c.onNode("cat /etc/cni/net.d/10-weave.conflist") })
}

// testFirstPacket sends one datagram to a new, isolated pod from another node, and one from its own node.
func (c *cluster) testFirstPacket() {
	const allow = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: udp}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {}}], ports: [{port: 5000, protocol: UDP}]}]}
`
	c.kubectl(allow, "apply", "-f", "-")
	c.startPod("new", "node2")
	to := &net.UDPAddr{IP: net.ParseIP(c.addressOf("new")), Port: 5000}
	var in *net.UDPConn
	c.inPod("new", func() (err error) {
		in, err = net.ListenUDP("udp4", to)
		return err
	})
	defer in.Close()
	for _, from := range []string{"c1", "a2"} {
		c.inPod(from, func() error {
			out, err := net.DialUDP("udp4", nil, to)
			if err != nil {
				return err
			}
			defer out.Close()
			_, err = out.Write([]byte(from))
			return err
		})
		require.NoError(c.t, in.SetReadDeadline(time.Now().Add(10*time.Second)))
		if _, err := in.Read(make([]byte, 10)); err != nil {
			c.t.Errorf("the first datagram from %s: %v", from, err)
		}
	}
	c.kubectl("", "delete", "pod/new", "networkpolicy/udp")
}

// testDiagnosis checks the commands and metrics that operators use.
func (c *cluster) testDiagnosis() {
	c.eventually("default/a1 receives it", func() string { return c.inAddon("trace", "default/c1", "10.96.0.81", "tcp/80") })
	require.Contains(c.t, c.inAddon("ps"), "default/a1 ")

	explain := exec.Command(c.weaver, "policy", "explain", "10.97.0.2", "10.96.0.81:80")
	explain.Stdin = strings.NewReader(c.kubectl("", "get", "namespaces,pods,networkpolicies,services,nodes", "-A", "-o", "json"))
	out, err := explain.CombinedOutput()
	require.NoError(c.t, err, string(out))
	require.Contains(c.t, string(out), "from its overlay address 10.")
	require.Contains(c.t, string(out), "to "+c.addressOf("a1"))

	client := http.Client{Transport: &http.Transport{DialContext: c.Nodes[1].DialContext, DisableKeepAlives: true}}
	response, err := client.Get("http://10.97.0.1:6781/metrics")
	require.NoError(c.t, err)
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	require.NoError(c.t, err)
	require.Contains(c.t, string(metrics), "weavenpc_policy_enforcement_errors")
}

// testConditions checks that a lost node condition returns, as after a node has registered again,
// and that the CNI command STATUS succeeds.
func (c *cluster) testConditions() {
	c.kubectl("", "patch", "node", "node1", "--subresource=status", "-p", `{"status":{"conditions":[{"type":"NetworkPoliciesEnforced","$patch":"delete"}]}}`)
	c.kubectl("", "wait", "--for=condition=NetworkPoliciesEnforced", "--timeout=1m", "nodes", "--all")
	const status = `echo '{"cniVersion":"1.1.0","name":"weave","type":"weave-net"}' | CNI_COMMAND=STATUS CNI_PATH=/opt/cni/bin /opt/cni/bin/weave-net; echo exit $?`
	require.Contains(c.t, c.onNode(status), "exit 0")
}

// testChangedRange checks that the add-on refuses even a larger pod range, and that the pods keep working.
func (c *cluster) testChangedRange(a2 string) {
	c.kubectl(c.manifest(c.weaver, "weaver", "--env", "IPALLOC_RANGE=10.0.0.0/10"), "apply", "-f", "-")
	c.eventually("pod range changed from 10.32.0.0/12", func() string {
		out, _ := c.Kubectl(c.t.Context(), "", "logs", "-n", "kube-system", "-l", "name=weave-net", "--ignore-errors")
		return out
	})
	require.Contains(c.t, c.kubectl("", "get", "nodes", "-o", "json"), "the add-on is not running")
	c.kubectl(c.manifest(c.weaver, "weaver"), "apply", "-f", "-")
	c.ready()
	c.answers("c1", a2, "a2")
}

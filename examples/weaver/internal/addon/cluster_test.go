//go:build kubernetes

package addon_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/kube"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const patience = 5 * time.Minute

// password is the password of the test clusters, and withPassword is the variable that sets it.
const (
	password     = "k7Qm2ZxW9cVb4NpL6tRy8HsD3fGj5AeU"
	withPassword = "WEAVE_PASSWORD=" + password
)

// cluster is a cluster of two nodes with the add-on.
type cluster struct {
	*kube.Cluster
	t      *testing.T
	weaver string // the binary
}

func (c *cluster) kubectl(input string, args ...string) string {
	c.t.Helper()
	out, err := c.Kubectl(c.t.Context(), input, args...)
	require.NoError(c.t, err)
	return out
}

// until repeats a step until it succeeds.
func (c *cluster) until(what string, step func() error) {
	c.t.Helper()
	var err error
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if err = step(); err == nil {
			return
		}
	}
	require.NoError(c.t, err, what)
}

// in runs a command in a pod, given as one string. It asks the node's container runtime, because the API
// server cannot reach a kubelet behind NAT.
func (c *cluster) in(pod, command string) (string, error) {
	ctx := c.t.Context()
	where, err := c.Kubectl(ctx, "", "get", "pod", pod, "-o", "jsonpath={.spec.nodeName} {.status.containerStatuses[0].containerID}")
	if err != nil {
		return "", err
	}
	node, container, running := strings.Cut(where, " containerd://")
	if !running {
		return "", fmt.Errorf("the pod %s has no container", pod)
	}
	n := c.Nodes[slices.IndexFunc(c.Nodes, func(n *kube.Node) bool { return n.Name == node })]

	args := []string{"-n", "k8s.io", "tasks", "exec", "--exec-id", rand.Text(), container}
	out, err := n.Command(ctx, "ctr", append(args, strings.Fields(command)...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s in %s: %w: %s", command, pod, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

// answers waits until a pod gets the page of one of some web servers.
func (c *cluster) answers(from, address string, servers ...string) {
	c.t.Helper()
	c.until(from+" to "+address, func() error {
		out, err := c.in(from, "timeout 2 wget -q -O - http://"+address+"/")
		if err == nil && !slices.Contains(servers, out) {
			err = fmt.Errorf("%q is none of %v", out, servers)
		}
		return err
	})
}

// image returns the files of the add-on's image.
func image(t *testing.T, weaver string) []byte {
	program, err := os.ReadFile(weaver)
	require.NoError(t, err)
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, h := range []tar.Header{
		{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777},
		{Name: "var/run", Typeflag: tar.TypeSymlink, Linkname: "/run"},
		{Name: "usr/bin/weaver", Typeflag: tar.TypeReg, Mode: 0o755, Size: int64(len(program))},
		{Name: "home/weave/weave", Typeflag: tar.TypeSymlink, Linkname: "/usr/bin/weaver"},
		{Name: "home/weave/init.sh", Typeflag: tar.TypeSymlink, Linkname: "/usr/bin/weaver"},
		{Name: "home/weave/launch.sh", Typeflag: tar.TypeSymlink, Linkname: "/usr/bin/weaver"},
	} {
		require.NoError(t, w.WriteHeader(&h))
		if h.Size > 0 {
			_, err := w.Write(program)
			require.NoError(t, err)
		}
	}
	require.NoError(t, w.Close())
	return out.Bytes()
}

// newCluster creates a cluster with start, which is [kube.New] or [kube.NewPublic].
func newCluster(t *testing.T, start func(context.Context, *lab.Lab, string, int) (*kube.Cluster, error)) *cluster {
	labtest.Require(t)
	for _, tool := range kube.Tools() {
		if !tool.Installed() {
			labtest.RequirePath(t, tool)
		}
	}

	dir := t.TempDir()
	c := &cluster{t: t, weaver: filepath.Join(dir, "weaver")}
	build := exec.CommandContext(t.Context(), "go", "build", "-o", c.weaver, "github.com/overweave/overweave/examples/weaver")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := build.CombinedOutput()
	require.NoError(t, err, string(out))
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	c.Cluster, err = start(ctx, labtest.New(t), dir, 2)
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			c.explain()
		}
		require.NoError(t, c.Close())
	})
	c.importImage("weaver", c.weaver, c.Nodes...)
	return c
}

// importImage gives nodes an image of the add-on with a weaver binary.
func (c *cluster) importImage(name, weaver string, nodes ...*kube.Node) {
	files := image(c.t, weaver)
	for _, n := range nodes {
		require.NoError(c.t, n.Import(c.t.Context(), name, []string{"/usr/bin/weaver"}, files))
	}
}

func (c *cluster) createSecret() {
	c.kubectl("", "create", "secret", "generic", "-n", "kube-system", "weave-passwd", "--from-literal=weave-passwd="+password)
}

// report returns the state of a node's daemon. It does not need the kubelet.
func (c *cluster) report(n *kube.Node) (r api.Report) {
	c.t.Helper()
	out, err := n.Command(c.t.Context(), c.weaver, "status", "--json", "--http-addr", cni.ClusterSocket).Output()
	require.NoError(c.t, err, n.Name)
	require.NoError(c.t, json.Unmarshal(out, &r))
	return r
}

// explain logs the state of the cluster.
func (c *cluster) explain() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, args := range [][]string{
		{"get", "nodes,pods", "-A", "-o", "wide"}, {"get", "events", "-A", "--sort-by=.lastTimestamp"},
	} {
		out, err := c.Kubectl(ctx, "", args...)
		c.t.Log(strings.Join(args, " "), err, "\n"+out[max(0, len(out)-8000):])
	}

	// kubectl cannot fetch the log of a node behind NAT.
	for _, n := range c.Nodes {
		out, err := n.Command(ctx, "sh", "-c", "tail -n 60 /var/log/pods/kube-system_weave-net*/*/*.log").CombinedOutput()
		c.t.Log("the add-on's log on", n.Name, err, "\n"+string(out))
	}
}

// manifest returns the manifest that a weaver binary prints for an image.
func (c *cluster) manifest(weaver, image string, flags ...string) string {
	args := []string{"cluster", "manifest", "--image", "docker.io/library/" + image + ":1", "--password-secret", "weave-passwd"}
	out, err := exec.Command(weaver, append(args, flags...)...).Output()
	require.NoError(c.t, err)
	return string(out)
}

// ready waits until all nodes take pods.
func (c *cluster) ready() {
	c.t.Helper()
	c.until("nodes are ready", func() error {
		_, err := c.Kubectl(c.t.Context(), "", "wait", "--for=condition=Ready", "--timeout=5s", "nodes", "--all")
		return err
	})
	c.kubectl("", "rollout", "status", "-n", "kube-system", "daemonset/weave-net", "--timeout=5m")
}

// web is a pod with a web server that answers with the pod's name. The arguments are name, labels and node.
const web = `apiVersion: v1
kind: Pod
metadata: {name: %s, labels: {%s}}
spec:
  nodeName: %s
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  containers:
  - name: web
    image: docker.io/library/busybox:1
    imagePullPolicy: Never
    command: [/bin/sh, -c, "mkdir -p /www; hostname > /www/index.html; exec httpd -f -p 80 -h /www"]
    ports: [{name: http, containerPort: 80%s}]
---
`

const services = `apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, clusterIP: 10.96.0.80, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: own}
spec: {selector: {name: a1}, clusterIP: 10.96.0.81, type: NodePort, ports: [{port: 80, nodePort: 30080}]}
`

// withoutClusterPolicies removes the permission that earlier manifests lack.
const withoutClusterPolicies = `[{"op":"test","path":"/rules/2/resources/0","value":"clusternetworkpolicies"},{"op":"remove","path":"/rules/2"}]`

// old is a DaemonSet as Weave Net 2.8 has it, with another image and with the cluster's password.
const old = `apiVersion: apps/v1
kind: DaemonSet
metadata: # as if Helm had installed it, so that "helm uninstall" removes it
  name: weave-net
  namespace: kube-system
  labels: {name: weave-net, app.kubernetes.io/managed-by: Helm}
  annotations: {meta.helm.sh/release-name: weaver, meta.helm.sh/release-namespace: kube-system}
spec:
  minReadySeconds: 5
  selector: {matchLabels: {name: weave-net}}
  template:
    metadata: {labels: {name: weave-net}}
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      serviceAccountName: weave-net
      tolerations: [{effect: NoSchedule, operator: Exists}, {effect: NoExecute, operator: Exists}]
      initContainers:
      - name: weave-init
        image: docker.io/library/weaver:1
        command: [/home/weave/init.sh]
        securityContext: {privileged: true}
        volumeMounts: [{name: opt, mountPath: /host/opt}, {name: home, mountPath: /host/home}, {name: etc, mountPath: /host/etc}]
      containers:
      - name: weave
        image: docker.io/library/weaver:1
        command: [/home/weave/launch.sh]
        env:
        - {name: INIT_CONTAINER, value: "true"}
        - {name: HOSTNAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: WEAVE_PASSWORD, valueFrom: {secretKeyRef: {name: weave-passwd, key: weave-passwd}}}
        readinessProbe: {httpGet: {host: 127.0.0.1, path: /status, port: 6784}}
        securityContext: {privileged: true}
        volumeMounts: [{name: weavedb, mountPath: /weavedb}, {name: machine-id, mountPath: /host/etc/machine-id, readOnly: true}]
      - name: weave-npc
        image: docker.io/library/weaver:1
        securityContext: {privileged: true}
      volumes:
      - {name: weavedb, hostPath: {path: /var/lib/weave}}
      - {name: opt, hostPath: {path: /opt}}
      - {name: home, hostPath: {path: /home}}
      - {name: etc, hostPath: {path: /etc}}
      - {name: machine-id, hostPath: {path: /etc/machine-id, type: FileOrCreate}}
`

func (c *cluster) addressOf(pod string) string {
	return strings.TrimSpace(c.kubectl("", "get", "pod", pod, "-o", "jsonpath={.status.podIP}"))
}

// TestCluster installs the add-on with Helm on nodes without CNI plugins, and has pods on both nodes reach each other in all ways. Then it applies policies,
// changes the add-on's settings, and removes a node.
func TestCluster(t *testing.T) {
	c := newCluster(t, kube.New)
	c.install()
	t.Run("bare nodes", func(t *testing.T) { c.testBareNodes() })
	c.kubectl(fmt.Sprintf(web, "a1", "app: web, name: a1", "node1", ", hostPort: 8099")+fmt.Sprintf(web, "a2", "app: web", "node2", "")+
		fmt.Sprintf(web, "c1", "app: client", "node1", "")+services, "apply", "-f", "-")
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pods", "--all")
	a1, a2 := c.addressOf("a1"), c.addressOf("a2")
	c.answers("c1", a1, "a1")
	c.answers("c1", a2, "a2")
	c.answers("c1", "10.96.0.80", "a1", "a2")
	c.answers("a1", "10.96.0.81", "a1") // its own service
	c.answers("a2", "10.97.0.1:8099", "a1")
	for _, n := range c.Nodes {
		for _, address := range []string{a1, a2, "10.96.0.81", "10.97.0.1:30080", "10.97.0.2:30080"} {
			client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DialContext: n.DialContext, DisableKeepAlives: true}}
			c.until(n.Name+" to "+address, func() error {
				answer, err := client.Get("http://" + address)
				if err == nil {
					err = answer.Body.Close()
				}
				return err
			})
		}
	}

	require.Contains(t, c.kubectl("", "exec", "-n", "kube-system", "ds/weave-net", "--", "/usr/bin/weaver", "status"), "Addresses: 10.")

	t.Run("multicast", func(t *testing.T) { c.testMulticast("a1", "a2") })
	t.Run("outage", func(t *testing.T) { c.testOutage(a2) })
	t.Run("adding a password", func(t *testing.T) { c.testAddPassword(a2) })
	t.Run("policies", func(t *testing.T) { c.testPolicies(a2) })
	t.Run("first packet", func(t *testing.T) { c.testFirstPacket() })
	t.Run("diagnosis", func(t *testing.T) { c.testDiagnosis() })
	t.Run("conditions", func(t *testing.T) { c.testConditions() })
	c.installCRD() // which the running add-ons must notice
	t.Run("flows", func(t *testing.T) { c.testFlows() })
	t.Run("cluster policies", func(t *testing.T) { c.testClusterPolicies() })
	t.Run("denials", func(t *testing.T) { c.testDenials() })
	t.Run("requiring the password", func(t *testing.T) { c.testRequirePassword(a2) })
	t.Run("rotation", func(t *testing.T) { c.testRotation("a1", "a2") })
	t.Run("refusals", func(t *testing.T) { c.testChangedRange(a2) })
	t.Run("dual stack", func(t *testing.T) { c.testDualStack() })
	t.Run("manifest of Weave Net", func(t *testing.T) { c.testOldManifest(a1, a2) })
	t.Run("deleted node", func(t *testing.T) { c.testDeletedNode() })
	t.Run("uninstall", func(t *testing.T) { c.testUninstall() })
}

// inPod runs a function in the network namespace of a pod with a web server.
func (c *cluster) inPod(name string, f func() error) {
	c.t.Helper()
	var ns *namespace.Handle
	c.until("the pod "+name+" has written its page", func() (err error) { ns, err = c.podNetNS(name); return err })
	defer ns.Close()
	require.NoError(c.t, ns.Do(f))
}

// podNetNS finds a process of the pod by the page of its web server, and opens its network namespace.
func (c *cluster) podNetNS(name string) (*namespace.Handle, error) {
	pages, err := filepath.Glob("/proc/[0-9]*/root/www/index.html")
	require.NoError(c.t, err)
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil || strings.TrimSpace(string(text)) != name {
			continue // the process has ended, or is another's
		}
		mounts, _ := os.ReadFile(filepath.Join(page, "../../../mountinfo"))
		if testDir := filepath.Base(filepath.Dir(filepath.Dir(c.weaver))); bytes.Contains(mounts, []byte(testDir)) {
			return namespace.Open(filepath.Join(page, "../../../ns/net"))
		}
	}
	return nil, fmt.Errorf("no process of the pod %s in this cluster", name)
}

// testMulticast sends to a group that a pod on another node has joined.
func (c *cluster) testMulticast(from, to string) {
	group := &net.UDPAddr{IP: net.IPv4(239, 1, 1, 1), Port: 5000}
	var in, out *net.UDPConn
	c.inPod(to, func() (err error) {
		eth0, err := net.InterfaceByName("eth0")
		if err == nil {
			in, err = net.ListenMulticastUDP("udp4", eth0, group)
		}
		return err
	})
	defer in.Close()
	c.inPod(from, func() (err error) {
		out, err = net.DialUDP("udp4", nil, group)
		return err
	})
	defer out.Close()
	c.until("multicast", func() error {
		if _, err := out.Write([]byte("hello")); err != nil {
			return err
		}
		b := make([]byte, 10)
		if err := in.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
			return err
		}
		_, err := in.Read(b)
		return err
	})
}

const policies = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: friends}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {friend: "yes"}}}], ports: [{port: 80}]}]}
`

func (c *cluster) testPolicies(target string) {
	c.kubectl(policies, "apply", "-f", "-")
	c.until("the policy denies", func() error {
		if _, err := c.in("c1", "timeout 1 wget -q -O - http://"+target+"/"); err == nil {
			return fmt.Errorf("it is allowed still")
		}
		return nil
	})
	c.kubectl("", "label", "pod", "c1", "friend=yes")
	c.answers("c1", target, "a2")
	c.kubectl(policies, "delete", "-f", "-")
}

// testOldManifest changes to the manifest of Weave Net, of which only the image is another. Old and new pods reach each other.
func (c *cluster) testOldManifest(addresses ...string) {
	c.kubectl("", "delete", "-n", "kube-system", "daemonset/weave-net")
	c.kubectl("", "patch", "clusterrole", "weave-net", "--type=json", "-p", withoutClusterPolicies)
	c.kubectl(old, "apply", "-f", "-")
	c.ready()
	c.eventually("no permission to list clusternetworkpolicies", func() string { return c.inAddon("status") })
	c.kubectl(fmt.Sprintf(web, "late", "app: late", "node2", ""), "apply", "-f", "-")
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pod/late")
	for i, address := range addresses {
		c.answers("late", address, fmt.Sprint("a", i+1))
	}
	c.answers("c1", c.addressOf("late"), "late")
	c.kubectl("", "delete", "pod", "c1", "late")
}

// testDeletedNode removes the second node, whose address space then belongs to the first.
func (c *cluster) testDeletedNode() {
	require.NoError(c.t, c.Nodes[1].Close())
	c.kubectl("", "delete", "node", "node2")
	c.until("the space is reclaimed", func() error {
		out, err := c.Kubectl(c.t.Context(), "", "exec", "-n", "kube-system", "ds/weave-net", "-c", "weave", "--", "/home/weave/weave", "--local", "report")
		if err != nil {
			return err
		}
		var report struct {
			IPAM struct{ Entries []struct{ Peer string } }
		}
		if err := json.Unmarshal([]byte(out), &report); err != nil {
			return err
		}
		owners := map[string]bool{}
		for _, e := range report.IPAM.Entries {
			owners[e.Peer] = true
		}
		if len(owners) != 1 {
			return fmt.Errorf("%d peers have address space", len(owners))
		}
		return nil
	})
}

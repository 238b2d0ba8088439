//go:build kubernetes

package addon_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

const values = `passwordSecret: ""
args: [--min-security=none]
labels: {team: network}
annotations: {owner: platform}
podLabels: {scrape: "yes"}
podAnnotations: {note: "a: b"}
imagePullSecrets: [{name: registry}]
priorityClassName: system-cluster-critical
resources: {limits: {memory: 2Gi}}
nodeSelector: {kubernetes.io/os: linux, network: weaver}
tolerations: [{operator: Exists}]
updateStrategy: {type: OnDelete}
podMonitor: {enabled: true, interval: 15s, labels: {release: prometheus}}
`

// podMonitors stands for the CRD of the Prometheus Operator.
const podMonitors = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: podmonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PodMonitor, plural: podmonitors}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
`

func (c *cluster) file(name string) string { return filepath.Join(filepath.Dir(c.weaver), name) }

func (c *cluster) helm(args ...string) string {
	c.t.Helper()
	out, err := c.Helm(c.t.Context(), args...)
	require.NoError(c.t, err)
	return out
}

// release returns the arguments with which Helm installs or upgrades the add-on.
func (c *cluster) release(verb string, flags ...string) []string {
	return append([]string{verb, "weaver", c.file("weaver.tgz"), "--namespace", "kube-system", "--values", c.file("values.yaml")}, flags...)
}

// install installs the add-on with its Helm chart and without a password, after checking the chart.
func (c *cluster) install() {
	chart := c.file("weaver.tgz")
	require.NoError(c.t, os.WriteFile(chart, []byte(c.manifest(c.weaver, "weaver", "--helm-chart")), 0o644))
	require.NoError(c.t, os.WriteFile(c.file("values.yaml"), []byte(values), 0o644))
	c.kubectl(podMonitors, "apply", "-f", "-")
	require.NotRegexp(c.t, `INFO|WARNING|ERROR`, c.helm("lint", "--strict", chart)+c.helm("lint", "--strict", chart, "--values", c.file("values.yaml")))
	_, err := c.Helm(c.t.Context(), "template", chart, "--set", "env.IPALOC_RANGE=10.0.0.0/8")
	require.ErrorContains(c.t, err, "IPALOC_RANGE")
	for _, value := range []string{"env.WEAVE_NO_FASTDP=false", "env.GOMEMLIMIT=1000000000", "podLabels.name=x", "updateStrategy.rollingUpdate.maxSurge=1"} {
		_, err = c.Helm(c.t.Context(), "template", chart, "--set", value)
		require.ErrorContains(c.t, err, "schema", value)
	}

	c.checkSubchart(chart)

	// A null value removes the key, which is how "helm upgrade --reuse-values" treats new values.
	var rendered []any
	for _, text := range strings.Split(c.helm("template", chart, "--no-hooks", "--set", "env.WEAVE_MTU=1300,tolerations=null,podMonitor=null"), "---\n")[1:] {
		rendered = append(rendered, nil)
		require.NoError(c.t, yaml.Unmarshal([]byte(text), &rendered[len(rendered)-1]))
	}
	var manifest struct{ Items []any }
	require.NoError(c.t, yaml.Unmarshal([]byte(c.manifest(c.weaver, "weaver", "--env", "WEAVE_MTU=1300")), &manifest))
	require.ElementsMatch(c.t, manifest.Items, rendered)

	c.createSecret()
	c.until("both nodes have registered", func() error {
		_, err := c.Kubectl(c.t.Context(), "", "label", "--overwrite", "nodes", "node1", "node2", "network=weaver")
		return err
	})
	c.helm(c.release("install")...)
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "nodes", "--all")

	get := func(kind, path string) string {
		return c.kubectl("", "get", kind, "-n", "kube-system", "-l", "team=network", "-o", "jsonpath="+path)
	}
	require.Equal(c.t, "yes a: b registry system-cluster-critical 2Gi 100Mi weaver Exists", get("pods", "{range .items[:1]}{.metadata.labels.scrape} {.metadata.annotations.note} "+
		"{.spec.imagePullSecrets[0].name} {.spec.priorityClassName} {.spec.containers[0].resources.limits.memory} {.spec.containers[0].resources.requests.memory} "+
		"{.spec.nodeSelector.network} {.spec.tolerations[0].operator}{end}"))
	require.Equal(c.t, "platform OnDelete", get("daemonsets", "{.items[0].metadata.annotations.owner} {.items[0].spec.updateStrategy.type}"))
	require.Equal(c.t, "prometheus metrics 15s", get("podmonitors", "{range .items[*]}{.metadata.labels.release} {.spec.podMetricsEndpoints[*]['port','interval']}{end}"))
}

// checkSubchart renders the chart as a dependency of another chart, with and without an alias.
func (c *cluster) checkSubchart(chart string) {
	archive, err := os.ReadFile(chart)
	require.NoError(c.t, err)
	parent := c.file("parent")
	require.NoError(c.t, os.MkdirAll(filepath.Join(parent, "charts"), 0o755))
	require.NoError(c.t, os.WriteFile(filepath.Join(parent, "charts", "weaver.tgz"), archive, 0o644))
	for name, alias := range map[string]string{"weaver": "", "network": "network"} {
		text := fmt.Sprintf(`{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: weaver, version: ">=0.0.0-0", alias: %q, condition: %s.enabled}]}`, alias, name)
		require.NoError(c.t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(text), 0o644))
		require.Contains(c.t, c.helm("template", parent, "--set", "global.team=a,"+name+".enabled=true,"+name+".env.WEAVE_MTU=1301"), `"1301"`)
		require.NotContains(c.t, c.helm("template", parent, "--set", name+".enabled=false"), "DaemonSet")
	}
}

// testAddPassword checks that Helm refuses to add a password in one step, what the nodes say if it
// happens anyway, and that the first of the two steps repairs the cluster. That rollout also turns on
// flow records for the next tests, and testRequirePassword is the second step.
func (c *cluster) testAddPassword(a2 string) {
	secondStep := []string{"--set", "passwordSecret=weave-passwd", "--set-json", "args=[]"}
	firstStep := []string{"--set", "passwordSecret=weave-passwd", "--set", "args={--min-security=none,--flow-records}"}
	_, err := c.Helm(c.t.Context(), c.release("upgrade", secondStep...)...)
	require.ErrorContains(c.t, err, "adding a password in one step")

	c.helm(c.release("upgrade", firstStep...)...) // with OnDelete, no pod takes this step
	c.helm(c.release("upgrade", secondStep...)...)
	_, err = c.Helm(c.t.Context(), c.release("upgrade")...)
	require.ErrorContains(c.t, err, "removing the password")
	c.restartSecondAddon()
	c.eventually("it has a password and other nodes have none; to turn on encryption, roll out the password with the argument --min-security=none", func() string {
		return c.kubectl("", "get", "node", "node2", "-o", `jsonpath={.status.conditions[?(@.type=="NetworkUnavailable")].message}`)
	})
	require.Equal(c.t, "False", c.kubectl("", "get", "node", "node1", "-o", `jsonpath={.status.conditions[?(@.type=="NetworkUnavailable")].status}`))

	c.helm(c.release("upgrade", append(firstStep, "--set", "updateStrategy.type=RollingUpdate,updateStrategy.rollingUpdate.maxUnavailable=2")...)...)
	c.ready()
	c.answers("c1", a2, "a2")
}

// testRequirePassword rolls the add-on out without --min-security=none.
func (c *cluster) testRequirePassword(a2 string) {
	c.kubectl(c.manifest(c.weaver, "weaver"), "apply", "-f", "-")
	c.ready()
	c.answers("c1", a2, "a2")
}

var longOutage = flag.Bool("long-outage", false, "keep the add-on down for longer than its tunnels are normally held")

// testOutage gives the second node a mistyped image. Its pods keep their traffic, and a pod that starts
// meanwhile waits. The cluster must not have a password yet, because a kernel without ESP would leave
// all traffic to the daemon.
func (c *cluster) testOutage(a2 string) {
	before, after := time.Duration(0), 3*time.Second // the pod's start
	if *longOutage {
		before, after = 40*time.Second, 32*time.Second
	}
	ctx, stop := context.WithCancel(c.t.Context())
	defer stop()
	lost := c.exchange(ctx, "a1", "a2")
	c.helm(c.release("upgrade", "--set", "image=localhost:1/mistyped:1")...)
	for _, node := range []string{"node1", "node2"} { // after a fallback, the output names fastdp in the reason
		c.eventually("established fastdp", func() string { return c.inAddonOn(node, "status", "connections") })
	}
	c.restartSecondAddon()
	images := func() string { return c.kubectl("", "get", "pods", "-n", "kube-system", "-o", "jsonpath={..image}") }
	c.eventually("mistyped", images)
	time.Sleep(before)
	c.createPod("patient", "node2") // while the node is still Ready, and long before the add-on returns
	c.helm(c.release("upgrade")...) // which takes effect only when the pod is deleted
	time.Sleep(after)
	_, err := c.in("a1", "timeout 5 wget -q -O - http://"+a2+"/")
	require.NoError(c.t, err, "a new connection between the same pods")
	require.Contains(c.t, images(), "mistyped")

	c.restartSecondAddon()
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pod/patient")
	stop()
	require.NoError(c.t, <-lost)
	c.kubectl("", "delete", "pod", "patient")
	require.Empty(c.t, c.kubectl("", "get", "events", "-A", "--field-selector=reason=FailedCreatePodSandBox", "-o", "jsonpath={.items[*].message}"))
}

// restartSecondAddon replaces the add-on's pod on the second node. It first waits until the controller
// has seen the current DaemonSet, because the new pod could otherwise get the previous template.
func (c *cluster) restartSecondAddon() {
	get := func(path string) string {
		return c.kubectl("", "get", "daemonset/weave-net", "-n", "kube-system", "-o", "jsonpath=<"+path+">")
	}
	c.eventually(get("{.metadata.generation}"), func() string { return get("{.status.observedGeneration}") })
	c.kubectl("", "delete", "pods", "-n", "kube-system", "--field-selector=spec.nodeName=node2")
}

// testUninstall checks that Helm leaves nothing behind in the API server.
func (c *cluster) testUninstall() {
	const kinds = "nodes,configmaps,daemonsets,jobs,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings,podmonitors"
	traces := []string{"overweave/overlay-address", "NetworkPoliciesEnforced", "WeaverIsReady", "kube-peers.weave.works", `"name": "weave-net`}
	before := c.kubectl("", "get", kinds, "-A", "-o", "json")
	c.helm("uninstall", "weaver", "--namespace", "kube-system")
	after := c.kubectl("", "get", kinds, "-A", "-o", "json")
	for _, trace := range traces {
		require.True(c.t, strings.Contains(before, trace), "before: %s", trace)
		if i := strings.Index(after, trace); i >= 0 {
			c.t.Errorf("left behind: %s", after[max(0, i-500):min(len(after), i+500)])
		}
	}
}

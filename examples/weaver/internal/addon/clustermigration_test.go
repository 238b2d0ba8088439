//go:build kubernetes

package addon_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/kube"
)

// TestClusterMigration follows the guide's steps from a DaemonSet like Weave Net's. That DaemonSet is created without
// "kubectl apply", which would therefore keep its init container, weave-npc and their volumes.
func TestClusterMigration(t *testing.T) {
	c := newCluster(t, kube.New)
	c.createSecret()

	// Weave Net's other objects have the same names as ours.
	manifest := c.manifest(c.weaver, "weaver", "--", "--min-security", "legacy")
	accounts, _, found := strings.Cut(manifest, "- apiVersion: apps/v1")
	require.True(t, found)
	c.kubectl(accounts, "create", "-f", "-")
	c.kubectl(old, "create", "-f", "-")
	c.ready()

	pods := fmt.Sprintf(web, "client", "app: client", "node1", "") +
		fmt.Sprintf(web, "stranger", "app: stranger", "node1", "") +
		fmt.Sprintf(web, "server", "app: server", "node2", "")
	c.kubectl(pods+echoObjects, "apply", "-f", "-")
	c.kubectl("", "wait", "--for=condition=Ready", "--timeout=5m", "pods", "--all")
	server := c.addressOf("server")
	c.answers("client", server, "server")
	c.serveEcho("server")
	conns := c.openConnections("client", server+":5000", "10.96.0.85:5000")

	c.kubectl(manifest, "replace", "--save-config", "-f", "-")
	c.ready()
	const containers = "jsonpath={.spec.template.spec['initContainers','containers'][*].name}"
	require.Equal(t, "weave", strings.TrimSpace(c.kubectl("", "get", "-n", "kube-system", "daemonset/weave-net", "-o", containers)))

	c.kubectl(c.manifest(c.weaver, "weaver", "--", "--min-security", "pake"), "apply", "-f", "-")
	c.ready()

	requireEchoes(t, conns, "migrated")

	// The guide's steps for a DaemonSet with another selector.
	before := c.addonOn("node1")
	c.kubectl("", "delete", "-n", "kube-system", "daemonset/weave-net", "--cascade=orphan")
	require.Equal(t, before, c.addonOn("node1"))
	c.kubectl(manifest, "apply", "-f", "-")
	c.ready()
	require.NotEqual(t, before, c.addonOn("node1"))

	requireEchoes(t, conns, "adopted")
	c.denied("stranger", netip.MustParseAddr(server))
	c.startPod("late", "node2")
	c.answers("client", c.addressOf("late"), "late")
}

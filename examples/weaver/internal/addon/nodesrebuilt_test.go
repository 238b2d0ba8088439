//go:build kubernetes

package addon_test

import (
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/cninode"
)

// kubeadmReset does to a machine what "kubeadm reset" and its manual do. The add-on stops first, so the
// runtime cannot remove the other pods' sandboxes, and they stay attached.
func (m *machine) kubeadmReset() {
	m.stop(syscall.SIGTERM)
	require.NoError(m.rig.t, os.Remove(m.path("host/etc/cni/net.d/10-weave.conflist")))
}

// remove waits until the runtime has found a CNI configuration, and has removed the pod's sandbox with it.
func (p *pod) remove() {
	m := p.machine
	m.rig.t.Helper()
	m.rig.until("the runtime removes "+p.name, func() error {
		require.True(m.rig.t, m.running(), "the add-on of %s has exited", m.name)
		if _, err := os.Stat(m.path("host/etc/cni/net.d/10-weave.conflist")); err != nil {
			return err
		}

		_, err := p.cni("DEL", "eth0", `"name": "weave"`)
		return err
	})
}

// TestNodesRebuiltWithOtherSettings builds a cluster again with another pod range, and without its password.
func TestNodesRebuiltWithOtherSettings(t *testing.T) {
	const podRange = "10.64.0.0/16"
	r := newRig(t)
	first := r.cluster()
	a := first.node("a", 1).start(withPassword)
	r.await(a)
	old := a.pod("coredns")

	a.kubeadmReset()
	first.Stop()
	stamp := cninode.StampPath(a.path("lib/weave/weaver.sock"))
	require.NoError(t, os.Chtimes(stamp, time.Time{}, time.Now().Add(-time.Hour)))

	second := r.cluster()
	b := second.node("b", 2).start("IPALLOC_RANGE=" + podRange)
	second.join(a).start("IPALLOC_RANGE="+podRange).awaitOutput("status problems", "belongs to another cluster")
	r.await(b)
	r.until("the CNI configuration is back", func() error {
		_, err := os.Stat(a.path("host/etc/cni/net.d/10-weave.conflist"))
		return err
	})

	// The CNI configuration must not open the old network to the new cluster.
	require.Error(t, a.ready())
	require.False(t, cninode.StampIsFresh(stamp), "the runtime is told that the node takes pods")
	_, err := a.schedule("early").add("eth0", `"name": "weave"`)
	require.ErrorContains(t, err, "belongs to another cluster")
	require.True(t, a.report().Router.Encryption)
	require.Len(t, b.report().Router.Peers, 1)

	old.remove()
	r.requireOneNetwork(b, a)
	require.False(t, a.report().Router.Encryption)
	require.True(t, netip.MustParsePrefix(podRange).Contains(a.pod("web").addr))
}

// TestNodesRebuiltWithoutFiles builds a cluster again after /var/lib/weave has been emptied too.
func TestNodesRebuiltWithoutFiles(t *testing.T) {
	r := newRig(t)
	first := r.cluster()
	a, b := first.node("a", 1).start(), first.node("b", 2).start()
	r.await(a, b)
	old := []*pod{a.pod("coredns"), b.pod("web")}

	for _, m := range []*machine{a, b} {
		m.kubeadmReset()
		m.sh("rm -r /var/lib/weave/*")
	}
	first.Stop()

	// The node that did not found the first cluster founds the second.
	second := r.cluster()
	if a.addrOfBridge() != "10.32.0.1" {
		a, b = b, a
		old[0], old[1] = old[1], old[0]
	}
	second.join(b).start()
	old[1].remove()
	second.join(a).start()
	old[0].remove()
	r.requireOneNetwork(b, a)
	require.NotEqual(t, a.addrOfBridge(), b.addrOfBridge())
}

// addrOfBridge returns the machine's IPv4 addresses on the overlay.
func (m *machine) addrOfBridge() string {
	return m.sh(`ip -4 -o address show weave | sed 's,.* inet ,,; s,/.*,,' | tr -d '\n'`)
}

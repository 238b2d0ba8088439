//go:build kubernetes

package addon_test

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
)

// withExternalIP gives a Node the address of a NAT site's router.
func (r *rig) withExternalIP(k int) func(*core.Node) {
	return func(n *core.Node) {
		n.Status.Addresses = append(n.Status.Addresses, core.NodeAddress{Type: core.NodeExternalIP, Address: r.address(k).String()})
	}
}

// TestNodesAtSitesWithTheSameAddresses runs a cluster in three private networks with one prefix. From a, the
// InternalIP of b leads to a itself, and the InternalIP of c leads to another cluster with another password.
func TestNodesAtSitesWithTheSameAddresses(t *testing.T) {
	r := newRig(t)
	cluster := r.cluster()
	east := r.natSite(1, "172.16.0.0/24")
	west := r.natSite(2, "172.16.0.0/24")
	home := r.natSite(3, "172.16.0.0/24")

	stranger := r.cluster().join(east.machine("stranger", 3))
	r.await(stranger.start("WEAVE_PASSWORD=Ue5jGf3DsH8yRt6LpN4bVc9WxZ2mQ7kA"))

	a := cluster.join(east.machine("a", 2), r.withExternalIP(1))
	east.publish(a)
	r.await(a.start(withPassword))
	db := a.pod("db")

	b := cluster.join(west.machine("b", 2), r.withExternalIP(2))
	west.publish(b)
	r.await(b.start(withPassword))
	b.pod("web").reaches(db.addr)

	// This node can only dial out.
	c := cluster.join(home.machine("c", 3))
	r.await(c.start(withPassword))
	c.pod("shop").reaches(db.addr)

	r.await(a, b, stranger)
	for _, m := range []*machine{a, b, c} {
		r.until(m.name+" has no problems", func() error {
			_, err := m.cli("status problems")
			return err
		})
		problems, _ := m.cli("status problems") // it has just succeeded
		require.NotContains(t, problems, "172.16.0.")
	}

	// The stored targets still have the ExternalIP.
	cluster.Stop()
	b.reboot()
	b.start(withPassword).awaitOutput("status peers", "(a)")
	b.awaitOutput("status --json", "a@172.16.0.2+192.0.2.1")

	// The last release can read them.
	b.stop(syscall.SIGTERM)
	b.weaver = r.released()
	b.start(withPassword).awaitOutput("status --json", "a@172.16.0.2+192.0.2.1")
}

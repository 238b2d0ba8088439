//go:build kubernetes

package addon_test

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// onlyWebReachesDB is a policy for pods of a rig.
const onlyWebReachesDB = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
`

// TestNodesLifecycle takes a node through an upgrade, a reboot during an outage of the API server,
// and a new disk. The node is behind a NAT that forwards its ports.
func TestNodesLifecycle(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	a := c.node("a", 1).start()
	r.await(a)
	db := a.pod("db")

	office := r.natSite(2, "172.16.2.0/24")
	b := c.join(office.machine("b", 2))
	office.publish(b)
	b.weaver = r.released()
	r.await(b.start())
	web := b.pod("web")
	other := b.pod("other")
	other.reaches(db.addr)

	c.apply(onlyWebReachesDB)
	b.stop(syscall.SIGTERM)
	b.weaver = r.weaver
	r.await(b.start())
	other.blocked(db.addr)
	web.reaches(db.addr)
	c.kubectl(onlyWebReachesDB, "delete", "-f", "-")

	// A starting API server forbids everything until it has loaded the roles, so the check skips that time.
	const permitted = "the manifest's role permits all requests"
	require.NotContains(t, a.log()+b.log(), "forbidden", permitted)

	c.Stop()
	b.reboot()
	b.start().awaitOutput("status peers", "(a)")
	c.start()
	r.await(b)
	b.pod("rebooted").reaches(db.addr)
	skipA, skipB := len(a.log()), len(b.log())

	b.powerOff()
	b.wipe()
	b.boot()
	require.Empty(t, b.sh("ls /var/lib/weave"))
	r.await(b.start())
	b.pod("wiped").reaches(db.addr)

	require.NotContains(t, a.log()[skipA:]+b.log()[skipB:], "forbidden", permitted)
}

//go:build kubernetes

package addon_test

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/mesh/peer"
)

// TestNodesMoved moves machines from one cluster to another. The clusters have no passwords, and nobody
// deletes the Nodes in the first cluster, which therefore goes on dialling the machines.
func TestNodesMoved(t *testing.T) {
	r := newRig(t)
	first, second := r.cluster(), r.cluster()
	stays := first.node("stays", 1).start()
	home := second.node("home", 2).start()
	r.await(stays, home)

	rebooted := first.node("rebooted", 3)
	wiped := first.node("wiped", 4)
	busy := first.node("busy", 5)
	released := first.node("released", 6)
	released.weaver = r.released()
	movers := []*machine{rebooted, wiped, busy, released}
	for _, m := range movers {
		r.await(m.start())
	}

	db := stays.pod("db")
	web := busy.pod("web")
	web.reaches(db.addr)

	for _, m := range movers {
		m.stop(syscall.SIGTERM)
		m.weaver = r.weaver
		second.join(m)
	}

	// This machine cannot reach the API server at first, and must not trust its state meanwhile.
	rebooted.reboot()
	second.Stop()
	rebooted.start()
	r.until("the moved node waits", func() error { return contains(rebooted.log(), "waiting for the API server") })
	second.start()

	// These machines keep their bridges and addresses, as after "kubeadm reset".
	wiped.sh("rm -r /var/lib/weave/*")
	wiped.start()
	released.start()
	r.requireOneNetwork(home, rebooted, wiped, released)

	// A running pod keeps its network, and the node takes no new pods until that pod has ended.
	busy.start().awaitOutput("status problems", "belongs to another cluster")
	web.reaches(db.addr)
	require.Error(t, busy.ready())
	require.Error(t, busy.registered())
	_, err := busy.schedule("early").add("eth0", `"name": "weave"`)
	require.ErrorContains(t, err, "belongs to another cluster")

	_, err = web.cni("DEL", "eth0", `"name": "weave"`)
	require.NoError(t, err)
	r.requireOneNetwork(home, busy)

	stays.awaitOutput("status connections", "is in cluster")
	require.Len(t, home.report().Router.Peers, 1+len(movers))
	require.NotContains(t, stays.log(), "(home)")
	for _, m := range []*machine{rebooted, busy, released} {
		kept, err := filepath.Glob(m.path("lib/weave/weaver-other-cluster-*/weaver-ipam.db"))
		require.NoError(t, err)
		require.Len(t, kept, 1, m.name)
	}
}

// TestNodesMovedWithoutRecord moves machines whose state names no cluster, like the state of Weave Net.
// The machines that have not moved yet go on dialling the machines that have.
func TestNodesMovedWithoutRecord(t *testing.T) {
	r := newRig(t)
	first, second := r.cluster(), r.cluster()
	stays := first.node("stays", 1).start()
	r.await(stays)

	founder := first.node("founder", 2)
	late := first.node("late", 3)
	busy := first.node("busy", 4)
	for _, m := range []*machine{founder, late, busy} {
		r.await(m.start())
	}
	db := stays.pod("db")
	web := busy.pod("web")

	move := func(m *machine) {
		m.stop(syscall.SIGTERM)
		m.sh("rm /var/lib/weave/weaver-cluster.json")
		second.join(m)
	}
	move(founder)
	r.await(founder.start())

	// The daemon starts before the API server answers, and the new cluster dials it.
	move(late)
	late.sh(`nft 'add table inet site
		add chain inet site out { type filter hook output priority 0; }
		add rule inet site out tcp dport 6443 drop'`)
	late.start().awaitOutput("status peers", "(stays)")
	r.until("the new cluster is refused", func() error { return contains(late.log(), "may have moved") })
	late.sh("nft delete table inet site")
	r.until("the node has changed over", late.registered)
	r.requireOneNetwork(founder, late)

	move(busy)
	busy.start().awaitOutput("status problems", "belongs to another cluster")
	web.reaches(db.addr)

	require.Equal(t, []peer.Name{founder.report().Router.Name}, founder.report().IPAM.Seeds)
	require.Len(t, founder.report().Router.Peers, 2)
}

// TestNodesRestoredCluster lets the nodes find their peers in the ConfigMap of a cluster with another ID.
func TestNodesRestoredCluster(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	a, b := c.node("a", 1).start(), c.node("b", 2).start()
	r.await(a, b)
	web, db := a.pod("web"), b.pod("db")

	// The API server does not let go of kube-system, so the nodes get an outdated record instead.
	for _, m := range []*machine{a, b} {
		m.stop(syscall.SIGTERM)
		m.write("lib/weave/weaver-cluster.json", `{"cluster": "before the restoration"}`)
	}
	c.Stop()
	b.start().awaitOutput("status", "Version")
	c.start()
	a.start()

	r.requireOneNetwork(a, b)
	web.reaches(db.addr)
	require.NotContains(t, a.log()+b.log(), "set aside")
}

// TestNodesWithOwnPeers checks that a new node with KUBE_PEERS needs no API server.
func TestNodesWithOwnPeers(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	a, b := c.node("a", 1).start(), c.node("b", 2)
	r.await(a)

	c.Stop()
	b.start("KUBE_PEERS=192.0.2.1", "EXPECT_NPC=0")
	r.until("the node is ready", b.ready)
}

// TestNodesReinstalled removes the add-on's objects, but not the nodes' files, and installs a newer version.
func TestNodesReinstalled(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	nodes := []*machine{c.node("a", 1), c.node("b", 2)}
	for _, m := range nodes {
		m.weaver = r.released()
		m.start()
	}
	r.await(nodes...)

	var before []api.Report
	for _, m := range nodes {
		before = append(before, m.report())
		m.stop(syscall.SIGTERM)
		m.weaver = r.weaver
	}
	c.kubectl("", "delete", "configmap", "-n", "kube-system", "weave-net")

	// A new node must not take the missing ConfigMap for a new cluster.
	late := c.node("late", 3).start()
	late.awaitOutput("status problems", "cannot reach node a")

	for i, m := range nodes {
		r.await(m.start())
		require.Equal(t, before[i].Router.Name, m.report().Router.Name)
	}
	r.requireOneNetwork(nodes[0], nodes[1], late)
}

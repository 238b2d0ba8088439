//go:build kubernetes

package addon_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/mesh"
)

// report returns the report of a machine's daemon.
func (m *machine) report() (report api.Report) {
	m.rig.t.Helper()
	daemon := api.NewClient(m.path("lib/weave/weaver.sock"))
	m.rig.until(m.name+" reports", func() (err error) {
		report, err = daemon.Report(m.rig.t.Context())
		return err
	})
	return report
}

func (m *machine) isLeaf() bool {
	router := m.report().Router
	return slices.ContainsFunc(router.Peers, func(p mesh.PeerStatus) bool { return p.Name == router.Name && p.Leaf })
}

// requireOneNetwork checks that the machines have the same ring, and that a new pod on each reaches the first of those pods.
func (r *rig) requireOneNetwork(machines ...*machine) {
	r.t.Helper()
	r.await(machines...)

	seeds := machines[0].report().IPAM.Seeds
	var addrs []netip.Addr
	for _, m := range machines {
		require.Equal(r.t, seeds, m.report().IPAM.Seeds, m.name)

		p := m.pod(r.uniqueName("pod"))
		require.NotContains(r.t, addrs, p.addr)
		addrs = append(addrs, p.addr)
		p.reaches(addrs[0])
	}
}

// TestNodesBehindFirewall adds two workers, which are a majority but cannot reach the first node.
func TestNodesBehindFirewall(t *testing.T) {
	for _, first := range []string{"main", "released"} {
		t.Run(first, func(t *testing.T) {
			r := newRig(t)
			c := r.cluster()
			a := c.node("a", 1)
			if first == "released" {
				a.weaver = r.released()
			}
			r.await(a.start())

			a.sh(`nft 'add table inet site
				add chain inet site in { type filter hook input priority 0; }
				add chain inet site out { type filter hook output priority 0; }
				add rule inet site in iifname eth0 meta l4proto { tcp, udp } th dport 6783-6784 drop
				add rule inet site out oifname eth0 meta l4proto { tcp, udp } th dport 6783-6784 drop'`)
			workers := []*machine{c.node("b", 2).start(), c.node("c", 3).start()}
			for _, m := range workers {
				m.awaitOutput("status problems", "cannot reach node a at 192.0.2.1; allow TCP port 6783 and UDP ports 6783 and 6784")
				require.Error(t, m.ready())
			}
			r.until("the condition names the cause", func() error {
				return contains(c.kubectl("", "get", "node", "b", "-o", "jsonpath={.status.conditions}"), "cannot reach node a")
			})

			a.sh("nft delete table inet site")
			r.requireOneNetwork(a, workers[0], workers[1])
		})
	}
}

// TestNodesLost replaces all nodes, then wipes all nodes, and then wipes one node while the founder is off.
func TestNodesLost(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	old := c.node("old", 1).start()
	r.await(old)
	old.powerOff()

	nodes := []*machine{c.node("a", 2).start(), c.node("b", 3).start(), c.node("c", 4).start()}
	nodes[0].awaitOutput("status problems", "cannot reach node old")
	c.kubectl("", "delete", "node", "old")
	r.requireOneNetwork(nodes...)

	// The last node might still have the ring, so the first two wait for it.
	for _, m := range nodes {
		m.powerOff()
		m.wipe()
		m.boot()
	}
	nodes[0].start()
	nodes[1].start().awaitOutput("status problems", "cannot reach node c")
	nodes[2].start()
	r.requireOneNetwork(nodes...)

	founder := nodes[0].report().IPAM.Seeds[0]
	i := slices.IndexFunc(nodes, func(m *machine) bool { return m.report().Router.Name == founder })
	nodes[i].powerOff()
	rest := slices.Delete(nodes, i, i+1)

	former := rest[0].report().Router.Name
	rest[0].powerOff()
	rest[0].wipe()
	rest[0].boot()
	rest[0].start()
	r.requireOneNetwork(rest...)
	require.NotContains(t, rest[0].log(), "state was lost", "a reimaged node does not wait for the voters")

	r.until("the former peer's ranges are reclaimed", func() error {
		for _, p := range rest[1].report().IPAM.Peers {
			if p.Peer == former {
				return fmt.Errorf("%s has %d addresses", former, p.IPs)
			}
		}
		return nil
	})
}

// TestNodesLeafLabel checks that a leaf founds nothing, that it stays a leaf without the API server, and that it follows its label.
func TestNodesLeafLabel(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	edge := c.node("edge", 1, func(n *core.Node) { n.Labels["overweave/leaf"] = "true" })
	edge.start().awaitOutput("status problems", "a leaf does not found the network")

	hub := c.node("hub", 2).start()
	r.requireOneNetwork(hub, edge)
	require.Equal(t, hub.report().Router.Name, edge.report().IPAM.Seeds[0])
	name := edge.report().Router.Name

	c.Stop()
	edge.stop(syscall.SIGTERM)
	require.True(t, edge.start().isLeaf())
	c.start()

	c.kubectl("", "label", "node", "edge", "overweave/leaf-")
	r.until("the node is no longer a leaf", func() error {
		if edge.isLeaf() {
			return errors.New("it is a leaf")
		}
		return nil
	})
	r.requireOneNetwork(hub, edge)
	require.Equal(t, name, edge.report().Router.Name)
}

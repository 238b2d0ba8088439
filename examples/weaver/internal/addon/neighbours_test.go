package addon

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/internal/format/input"
)

// nodeAt returns a Node with an InternalIP and an ExternalIP. Either may be empty.
func nodeAt(name, internal, external string) *core.Node {
	n := &core.Node{}
	n.Name = name
	n.Status.Addresses = []core.NodeAddress{{Type: core.NodeInternalIP, Address: internal}, {Type: core.NodeExternalIP, Address: external}}
	return n
}

func asLeaf(n *core.Node) *core.Node {
	n.Labels = map[string]string{leafLabel: "true"}
	return n
}

func numberedNodes(count int) (all []*core.Node) {
	for i := range count {
		all = append(all, nodeAt(fmt.Sprintf("node%03d", i), fmt.Sprintf("10.0.%d.%d", i/250, 1+i%250), ""))
	}
	return all
}

func targetsOf(self string, dialExternalIPs bool, all ...*core.Node) []string {
	return (&Addon{Config: Config{Node: self, DialExternalIPs: dialExternalIPs}, health: &health{}}).targets(all)
}

func TestTargetsOfANode(t *testing.T) {
	for _, tt := range []struct{ internal, external, without, with string }{
		{"10.0.0.2", "", "10.0.0.2", "b@10.0.0.2"},
		{"10.0.0.2", "192.0.2.2", "10.0.0.2", "b@10.0.0.2+192.0.2.2"},
		{"10.0.0.2", "2001:db8::2", "10.0.0.2", "b@10.0.0.2+2001:db8::2"},
		{"192.0.2.2", "192.0.2.2", "192.0.2.2", "b@192.0.2.2"},
		{"fd00::2", "192.0.2.2", "192.0.2.2", "b@192.0.2.2"},
		{"", "192.0.2.2", "192.0.2.2", "b@192.0.2.2"}, // the node may run Weave Net
		{"10.0.0.2", "0.0.0.0", "10.0.0.2", "b@10.0.0.2"},
	} {
		all := []*core.Node{nodeAt("a", "10.0.0.1", ""), nodeAt("b", tt.internal, tt.external), nodeAt("new", "", "")}
		require.Equal(t, []string{tt.without}, targetsOf("a", false, all...))
		require.Equal(t, []string{tt.with}, targetsOf("a", true, all...))

		parsed, err := input.Target(tt.with)
		require.NoError(t, err)
		require.Equal(t, tt.with, parsed)
	}
	require.Equal(t, []string{"10.0.0.1"}, targetsOf("unregistered", false, nodeAt("a", "10.0.0.1", "")))
	require.Equal(t, []string{"10.0.0.1"}, targetsOf("b", true, nodeAt("a.example.com", "10.0.0.1", "192.0.2.1")), "HOSTNAME is not the Node's name")
}

// requireConnected checks that the targets connect all nodes, and that no node dials many. Only the nodes of one
// site reach each other's InternalIP.
func requireConnected(t *testing.T, all []*core.Node, site func(name string) int) {
	t.Helper()
	requireConnectedAmong(t, all, all, site)
}

// requireConnectedAmong is like requireConnected, but only the running nodes dial and respond.
func requireConnectedAmong(t *testing.T, all, running []*core.Node, site func(name string) int) {
	t.Helper()
	links := map[string][]string{}
	for _, n := range running {
		targets := targetsOf(n.Name, true, all...)
		require.LessOrEqual(t, len(targets), manyNodes)
		for _, text := range targets {
			target := hosttarget.Split(text)
			require.NotEqual(t, n.Name, target.Nickname)

			responds := slices.ContainsFunc(running, func(n *core.Node) bool { return n.Name == target.Nickname })
			if responds && (target.Public != "" || site(n.Name) == site(target.Nickname)) {
				links[n.Name] = append(links[n.Name], target.Nickname)
				links[target.Nickname] = append(links[target.Nickname], n.Name)
			}
		}
	}

	reached := []string{running[0].Name}
	for i := 0; i < len(reached); i++ {
		for _, name := range links[reached[i]] {
			if !slices.Contains(reached, name) {
				reached = append(reached, name)
			}
		}
	}
	require.Len(t, reached, len(running))
}

func TestNeighbours(t *testing.T) {
	for _, size := range []int{1, 2, 3, manyNodes, manyNodes + 1, 300} {
		all := numberedNodes(size)
		requireConnected(t, all, func(string) int { return 0 })
		if size > manyNodes {
			require.Less(t, len(targetsOf("node000", false, all...)), 10)
		} else {
			require.Len(t, targetsOf("node000", false, all...), size-1)
		}
	}
}

func TestNeighboursConnectSites(t *testing.T) {
	for _, gateways := range [][]int{{7}, {7, 110, 213}} {
		all := numberedNodes(300)
		sites := map[string]int{}
		for i, n := range all {
			sites[n.Name] = i // the worst case: no two nodes share a network
			if slices.Contains(gateways, i) {
				n.Status.Addresses[1].Address = fmt.Sprint("192.0.2.", i)
			} else if i%10 == 0 {
				asLeaf(n)
			}
		}
		requireConnected(t, all, func(name string) int { return sites[name] })
	}
}

func TestLeafFindsTheGateway(t *testing.T) {
	leaf := asLeaf(nodeAt("shop", "192.168.1.2", ""))
	all := append(numberedNodes(100), leaf, nodeAt("public", "198.51.100.1", ""))
	require.Contains(t, targetsOf("shop", true, all...), "public@198.51.100.1")

	// A private network may use addresses that look public.
	for i, n := range all[:100] {
		n.Status.Addresses[0].Address = fmt.Sprint("100.64.0.", 1+i)
	}
	all = append(all, nodeAt("gateway", "100.64.1.1", "192.0.2.1"))
	require.Contains(t, targetsOf("shop", true, all...), "gateway@100.64.1.1+192.0.2.1")
}

func TestExternalIPsOnAllNodesAddNoTargets(t *testing.T) {
	all := numberedNodes(100)
	for i, n := range all {
		n.Status.Addresses[1].Address = fmt.Sprint("192.0.2.", i)
	}
	require.ElementsMatch(t, targetsOf("node050", false, all...), hosttarget.Addresses(targetsOf("node050", true, all...)))
}

func TestLeavesTakeNoPlaceInSamples(t *testing.T) {
	for _, size := range []int{3, manyNodes, 100} {
		servers := numberedNodes(size)
		all := slices.Clone(servers)
		for _, n := range servers {
			all = append(all, asLeaf(nodeAt(n.Name+"-leaf", "10.9.0.1", "192.0.2.9")))
		}
		require.Equal(t, targetsOf("node001", true, servers...), targetsOf("node001", true, all...))
	}
}

func TestLeavesSpreadOverTheCluster(t *testing.T) {
	servers := numberedNodes(20)
	servers[13].Status.Addresses[1].Address = "192.0.2.13"

	load := map[string]int{}
	for i := range 200 {
		leaf := asLeaf(nodeAt(fmt.Sprint("shop", i), "192.168.1.2", ""))
		other := asLeaf(nodeAt("other", "192.168.1.3", "192.0.2.99"))
		for _, text := range targetsOf(leaf.Name, true, slices.Concat(servers, []*core.Node{leaf, other})...) {
			load[hosttarget.Split(text).Nickname]++
		}
	}

	require.Len(t, load, len(servers))
	require.Equal(t, 200, load["node013"], "the only node with an ExternalIP")
	delete(load, "node013")
	for name, leaves := range load {
		require.InDelta(t, 200*fewNodes/19, leaves, 21, name)
	}
}

// withReady sets a Node's condition Ready.
func withReady(n *core.Node, status core.ConditionStatus) *core.Node {
	n.Status.Conditions = []core.NodeCondition{{Type: core.NodeReady, Status: status}}
	return n
}

// TestSeveralAddressesOfAType checks that the addresses which Weave Net dials are preferred.
func TestSeveralAddressesOfAType(t *testing.T) {
	twoCards := func(name, first, last string) *core.Node {
		n := nodeAt(name, first, "192.0.2.2")
		n.Status.Addresses = append(n.Status.Addresses, nodeAt(name, last, "198.51.100.2").Status.Addresses...)
		return n
	}
	a := twoCards("a", "10.0.2.15", "172.16.0.1")

	for _, tt := range []struct{ first, last, without, with string }{
		{"10.0.0.2", "172.16.0.2", "172.16.0.2|10.0.0.2", "b@172.16.0.2|10.0.0.2+198.51.100.2"},
		{"10.0.2.15", "172.16.0.2", "172.16.0.2", "b@172.16.0.2+198.51.100.2"}, // a has the first address too
		{"10.0.0.2", "10.0.0.2", "10.0.0.2", "b@10.0.0.2+198.51.100.2"},
		{"10.0.0.2", "fd00::2", "10.0.0.2", "b@10.0.0.2+198.51.100.2"},
		{"", "", "198.51.100.2", "b@198.51.100.2"},
	} {
		b := twoCards("b", tt.first, tt.last)
		require.Equal(t, []string{tt.without}, targetsOf("a", false, a, b))
		require.Equal(t, []string{tt.with}, targetsOf("a", true, a, b))
	}
}

func TestWindowsNodesAreNotDialled(t *testing.T) {
	all := numberedNodes(3)
	all[1].Labels = map[string]string{core.LabelOSStable: "windows"}
	all[2].Labels = map[string]string{core.LabelOSStable: "linux"}
	require.Equal(t, []string{"10.0.0.3"}, targetsOf("node000", false, all...))
}

// TestRunningNodesAreConnected switches most nodes off. The rest are not ready, because they have no network yet.
func TestRunningNodesAreConnected(t *testing.T) {
	for _, tt := range []struct{ size, running int }{{34, 2}, {300, 2}, {300, 10}, {300, 60}} {
		all := numberedNodes(tt.size)
		var running []*core.Node
		for i, n := range all {
			status := core.ConditionUnknown
			if i%(tt.size/tt.running) == 3 {
				status = core.ConditionFalse
				running = append(running, n)
			}

			watched, err := new(Addon).stripNode(withReady(n, status))
			require.NoError(t, err)
			all[i] = watched.(*core.Node)
		}
		require.Len(t, running, tt.running)
		requireConnectedAmong(t, all, running, func(string) int { return 0 })

		leaf := asLeaf(nodeAt("shop", "192.168.1.2", ""))
		requireConnectedAmong(t, append(all, leaf), append(running, leaf), func(string) int { return 0 })
	}
}

// TestFlappingChangesFewTargets counts the nodes whose targets change when one node falls silent.
func TestFlappingChangesFewTargets(t *testing.T) {
	all := numberedNodes(100)
	for i := range 20 {
		all = append(all, asLeaf(nodeAt(fmt.Sprint("shop", i), "192.168.1.2", "")))
	}
	affectedBy := func(flapping *core.Node) (count int) {
		for _, n := range all {
			withReady(flapping, core.ConditionUnknown)
			silent := targetsOf(n.Name, false, all...)
			withReady(flapping, core.ConditionTrue)
			if !slices.Equal(silent, targetsOf(n.Name, false, all...)) {
				count++
			}
		}
		return count
	}
	require.Zero(t, affectedBy(all[7]), "in a healthy cluster")

	for _, n := range all[30:100] {
		withReady(n, core.ConditionUnknown)
	}
	affected := affectedBy(all[7])
	require.Positive(t, affected)
	require.Less(t, affected, len(all)/4)
}

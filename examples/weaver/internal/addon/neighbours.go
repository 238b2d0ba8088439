package addon

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"net/netip"
	"slices"
	"time"

	core "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/hosttarget"
)

const (
	// manyNodes is the number of nodes up to which each connects to all others. In larger clusters it connects to some, and finds the
	// others through them.
	manyNodes = 30
	// fewNodes is the size of a sample of nodes. A leaf keeps two connections, so it has two spares in each sample.
	fewNodes = 4
	// someNodes is the size of the sample on which a larger cluster relies to be connected. At least half of
	// a sample is running, and if each node dials four random running nodes, the chance of a partition is
	// below one in a billion.
	someNodes = 8
	// updatePause is the minimum time between two lists of targets. The daemon stores each list, and dials
	// the waiting targets at once, so it should not get a list for every Node that changes in an outage.
	updatePause = 5 * time.Second
)

// follow tells the daemon which nodes to connect to, whenever that changes.
func (n *nodes) follow(ctx context.Context) {
	if n.KeepPeers || !cache.WaitForCacheSync(ctx.Done(), n.informer.HasSynced) {
		return
	}

	// The first list is sent even if it is empty, because the daemon may have the list of its previous run.
	var last []string
	for first := true; ; first = false {
		select {
		case <-ctx.Done():
			return
		case <-n.changed:
		}

		if peers := n.targets(nodesIn(n.list)); first || !slices.Equal(peers, last) {
			n.persist(ctx, "peer list not updated", func(ctx context.Context) error { return n.daemon.Connect(ctx, true, peers...) })
			last = peers
			_ = backoff.Sleep(ctx, updatePause) // the next round notices a cancellation
		}
	}
}

// Peers returns the daemon's targets, and the number of all nodes. The targets are the addresses of other nodes. With
// [Config.DialExternalIPs], they also name their nodes. Peers fails if the API server does not answer in time.
func (a *Addon) Peers(ctx context.Context) (peers []string, all int, err error) {
	nodes, err := a.listNodes(ctx)
	if err != nil {
		return nil, 0, err
	}
	return a.targets(nodes), len(nodes), nil
}

// targets returns the sorted targets of this node's daemon.
func (a *Addon) targets(all []*core.Node) (list []string) {
	// If this daemon is not named after a Node, the other daemons are not either, because they share its manifest.
	namedAfterNodes := slices.ContainsFunc(all, func(n *core.Node) bool { return n.Name == a.Node })
	owners := countOwners(all)

	for _, n := range slices.Concat(a.neighbours(all), a.health.get().sought) {
		addrs := a.dialledAddresses(n)
		target := hosttarget.Target{Address: addrs[0]}

		// An address that several Nodes list, such as the address of a hypervisor's NAT, leads to the wrong node.
		if alternate := alternateIP(n); owners[alternate] == 1 {
			target.Alternate = alternate
		}
		if a.DialExternalIPs && namedAfterNodes {
			target.Nickname = n.Name
		}
		if len(addrs) > 1 && namedAfterNodes {
			target.Public = addrs[1]
		}
		list = append(list, target.String())
	}

	slices.Sort(list)
	return slices.Compact(list)
}

// neighbours returns the nodes to which this node connects, possibly with repetitions.
func (a *Addon) neighbours(all []*core.Node) []*core.Node {
	isGateway := a.gatewayTest(all)
	var gateways, others []*core.Node
	self := &core.Node{} // the node may register itself later
	for _, n := range all {
		switch {
		case n.Name == a.Node:
			self = n
		case !isDialled(n):
		case isGateway(n):
			gateways = append(gateways, n)
		default:
			others = append(others, n)
		}
	}

	if isLeaf(self) {
		return slices.Concat(sample(a.Node, gateways, fewNodes), sample(a.Node, others, fewNodes))
	}
	servers := slices.Concat(gateways, others)
	if len(servers) < manyNodes {
		return servers
	}

	list := sample(a.Node, servers, someNodes)
	if !a.DialExternalIPs || len(others) == 0 {
		return list
	}

	// The sample may hold only private addresses of other sites. The gateways therefore connect to each
	// other, and every other node connects to some gateways.
	if isGateway(self) {
		return append(list, sample(a.Node, gateways, someNodes)...)
	}
	return append(list, sample(a.Node, gateways, fewNodes)...)
}

// isDialled reports whether other nodes may dial a node. A leaf dials out, and the add-on runs only on Linux.
func isDialled(n *core.Node) bool {
	system := cmp.Or(n.Labels[core.LabelOSStable], "linux")
	return system == "linux" && !isLeaf(n) && address(n) != ""
}

// sample returns size of the nodes, or all of them if there are fewer. If less than half of those are
// running, it adds running nodes to make up that half.
//
// The nodes are ranked by rendezvous hashing. Different keys thus give different samples, and a node that
// joins or leaves changes only the samples that it belongs to. A node that falls silent or returns changes
// only the samples that have no running node to spare.
func sample(key string, nodes []*core.Node, size int) (list []*core.Node) {
	rank := make(map[*core.Node][]byte, len(nodes))
	for _, n := range nodes {
		sum := sha256.Sum256([]byte(key + "/" + n.Name))
		rank[n] = sum[:]
	}
	ranked := slices.SortedFunc(slices.Values(nodes), func(a, b *core.Node) int { return bytes.Compare(rank[a], rank[b]) })

	running := 0
	for i, n := range ranked {
		switch {
		case i >= size && running >= size/2:
			return list
		case !isSilent(n):
			running++
			list = append(list, n)
		case i < size: // only its kubelet may have failed
			list = append(list, n)
		}
	}
	return list
}

// gatewayTest returns a function that reports whether a node can probably be reached from any network. An InternalIP
// outside the private ranges is weaker evidence than an ExternalIP, because some private networks use such addresses.
func (a *Addon) gatewayTest(all []*core.Node) func(*core.Node) bool {
	dialledExternally := func(n *core.Node) bool {
		return !isLeaf(n) && slices.Contains(a.dialledAddresses(n), externalIP(n))
	}
	if slices.ContainsFunc(all, dialledExternally) {
		return dialledExternally
	}

	return func(n *core.Node) bool {
		addr, err := netip.ParseAddr(address(n))
		return err == nil && !addr.IsPrivate()
	}
}

// dialledAddresses returns the addresses at which this node dials a node: none, one, or the preferred address and
// an ExternalIP.
func (a *Addon) dialledAddresses(n *core.Node) []string {
	first, external := address(n), externalIP(n)
	switch {
	case first == "":
		return nil
	case !a.DialExternalIPs, external == "", external == first:
		return []string{first}
	}
	return []string{first, external}
}

// address returns the preferred address of a node, "" if it has none. Like Weave Net, it uses the last address
// of a type, and an IPv4 address if there is one. Firewalls and the choice of a network for the pods' traffic
// depend on that rule in existing clusters.
func address(n *core.Node) string {
	internal4, internal6 := addressesOfType(n, core.NodeInternalIP)
	external4, external6 := addressesOfType(n, core.NodeExternalIP)
	return cmp.Or(lastOf(internal4), lastOf(external4), lastOf(internal6), lastOf(external6))
}

// externalIP returns the ExternalIP of a node, "" if it has none.
func externalIP(n *core.Node) string {
	v4, v6 := addressesOfType(n, core.NodeExternalIP)
	return cmp.Or(lastOf(v4), lastOf(v6))
}

// alternateIP returns the first InternalIP of a node if its preferred address is a later InternalIP of the same
// IP version, and otherwise "". Kubernetes uses the first InternalIP, so that address is the most likely to work.
func alternateIP(n *core.Node) string {
	preferred := address(n)
	v4, v6 := addressesOfType(n, core.NodeInternalIP)
	for _, list := range [][]string{v4, v6} {
		if slices.Index(list, preferred) > 0 {
			return list[0]
		}
	}
	return ""
}

// countOwners returns how many nodes list each InternalIP.
func countOwners(all []*core.Node) map[string]int {
	owners := map[string]int{}
	for _, n := range all {
		addrs := slices.Concat(addressesOfType(n, core.NodeInternalIP))
		slices.Sort(addrs)
		for _, addr := range slices.Compact(addrs) {
			owners[addr]++
		}
	}
	return owners
}

// addressesOfType returns a node's usable addresses of each IP version, in their order.
func addressesOfType(n *core.Node, kind core.NodeAddressType) (v4, v6 []string) {
	for _, a := range n.Status.Addresses {
		ip, err := netip.ParseAddr(a.Address)
		switch {
		case err != nil, a.Type != kind, ip.IsUnspecified(), ip.IsMulticast():
		case ip.Is4():
			v4 = append(v4, a.Address)
		case ip.IsGlobalUnicast():
			v6 = append(v6, a.Address)
		}
	}
	return v4, v6
}

func lastOf(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return list[len(list)-1]
}

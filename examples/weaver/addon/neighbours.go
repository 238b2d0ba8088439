package addon

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"net/netip"
	"slices"

	core "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/internal/format/hosttarget"
)

const (
	// manyNodes is the number of nodes up to which each connects to all others. In larger clusters it connects to some, and finds the
	// others through them.
	manyNodes = 30
	// fewNodes is the size of a sample of nodes. A leaf keeps two connections, so it has two spares in each sample.
	fewNodes = 4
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

	for _, n := range a.neighbours(all) {
		addrs := a.dialledAddresses(n)
		target := hosttarget.Target{Address: addrs[0]}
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

// neighbours returns the nodes to which this node connects, possibly with repetitions. Nobody dials a leaf.
func (a *Addon) neighbours(all []*core.Node) []*core.Node {
	isGateway := a.gatewayTest(all)
	var gateways, others []*core.Node
	self := &core.Node{} // the node may register itself later
	for _, n := range all {
		switch {
		case n.Name == a.Node:
			self = n
		case isLeaf(n), address(n) == "":
		case isGateway(n):
			gateways = append(gateways, n)
		default:
			others = append(others, n)
		}
	}

	if isLeaf(self) {
		return slices.Concat(sample(a.Node, gateways), sample(a.Node, others))
	}
	servers := slices.Concat(gateways, others)
	if len(servers) < manyNodes {
		return servers
	}

	list := ring(a.Node, servers)
	if !a.DialExternalIPs || len(others) == 0 {
		return list
	}

	// The ring may pair this node only with private addresses of other sites. The gateways therefore form
	// a ring of their own, and every other node joins that ring.
	if isGateway(self) {
		return append(list, ring(a.Node, gateways)...)
	}
	return append(list, sample(a.Node, gateways)...)
}

// ring returns the other nodes at the distances 1, 2, 4 and so on in the order of names, so that every node is
// reached over few others.
func ring(self string, others []*core.Node) (list []*core.Node) {
	others = slices.SortedFunc(slices.Values(others), func(a, b *core.Node) int { return cmp.Compare(a.Name, b.Name) })
	next, _ := slices.BinarySearchFunc(others, self, func(n *core.Node, name string) int { return cmp.Compare(n.Name, name) })
	for distance := 1; distance <= len(others); distance *= 2 {
		list = append(list, others[(next+distance-1)%len(others)])
	}
	return list
}

// sample returns up to fewNodes of the others, by rendezvous hashing. Different nodes get different samples, and a
// node that joins or leaves changes only the samples that it belongs to.
func sample(self string, others []*core.Node) []*core.Node {
	rank := make(map[*core.Node][]byte, len(others))
	for _, n := range others {
		sum := sha256.Sum256([]byte(self + "/" + n.Name))
		rank[n] = sum[:]
	}

	ranked := slices.SortedFunc(slices.Values(others), func(a, b *core.Node) int { return bytes.Compare(rank[a], rank[b]) })
	return ranked[:min(len(ranked), fewNodes)]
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

// address returns the preferred address of a node, "" if it has none. Like Weave Net, it uses an IPv4 address if
// there is one.
func address(n *core.Node) string {
	internal4, internal6 := addressesOfType(n, core.NodeInternalIP)
	external4, external6 := addressesOfType(n, core.NodeExternalIP)
	return cmp.Or(internal4, external4, internal6, external6)
}

// externalIP returns the ExternalIP of a node, "" if it has none.
func externalIP(n *core.Node) string {
	return cmp.Or(addressesOfType(n, core.NodeExternalIP))
}

// addressesOfType returns a node's last usable address of each IP version.
func addressesOfType(n *core.Node, kind core.NodeAddressType) (v4, v6 string) {
	for _, a := range n.Status.Addresses {
		ip, err := netip.ParseAddr(a.Address)
		switch {
		case err != nil, a.Type != kind, ip.IsUnspecified(), ip.IsMulticast():
		case ip.Is4():
			v4 = a.Address
		case ip.IsGlobalUnicast():
			v6 = a.Address
		}
	}
	return v4, v6
}

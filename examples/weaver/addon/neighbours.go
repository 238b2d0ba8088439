package addon

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	core "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"
)

// manyNodes is the number of nodes up to which each connects to all others. In larger clusters it connects to some, and finds the
// others through them.
const manyNodes = 30

// follow tells the daemon which nodes to connect to, whenever that changes.
func (n *nodes) follow(ctx context.Context) {
	if !cache.WaitForCacheSync(ctx.Done(), n.informer.HasSynced) {
		return
	}
	var last []string
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.changed:
		}
		if peers := neighbours(n.Node, n.addresses()); !n.KeepPeers && !slices.Equal(peers, last) {
			n.persist(ctx, "peer list not updated", func(ctx context.Context) error { return n.daemon.Connect(ctx, true, peers...) })
			last = peers
		}
	}
}

// addresses returns the addresses of all nodes, by name.
func (n *nodes) addresses() map[string]string {
	all := map[string]string{}
	for _, o := range n.list.List() {
		node := o.(*core.Node)
		all[node.Name] = address(node)
	}
	return all
}

// neighbours returns the addresses of the nodes to which a node connects. In a large cluster these are the ones at the distances 1, 2,
// 4 and so on in the order of names, so that every node is reached over few others.
func neighbours(self string, all map[string]string) (list []string) {
	names := slices.Sorted(maps.Keys(all))
	at, known := slices.BinarySearch(names, self)
	if !known { // the node registers itself later
		names = slices.Insert(names, at, self)
	}
	for distance := 1; distance < len(names); {
		name := names[(at+distance)%len(names)]
		if addr := all[name]; addr != "" && name != self {
			list = append(list, addr)
		}
		if distance++; len(names) > manyNodes {
			distance = 2 * (distance - 1)
		}
	}
	slices.Sort(list)
	return list
}

// Peers returns the addresses of the other nodes, and the number of all nodes. It fails if the API server does not answer in time.
func (a *Addon) Peers(ctx context.Context) (peers []string, all int, err error) {
	var list core.NodeList
	if err := a.api.core.Get().Resource("nodes").Do(ctx).Into(&list); err != nil {
		return nil, 0, fmt.Errorf("list nodes: %w", err)
	}
	addresses := map[string]string{}
	for i := range list.Items {
		addresses[list.Items[i].Name] = address(&list.Items[i])
	}
	return neighbours(a.Node, addresses), len(list.Items), nil
}

// address returns the address at which other nodes reach a node, "" if it has none. Like Weave Net, it uses
// an IPv4 address if there is one.
func address(n *core.Node) string {
	found, found6 := map[core.NodeAddressType]string{}, map[core.NodeAddressType]string{}
	for _, a := range n.Status.Addresses {
		if ip, err := netip.ParseAddr(a.Address); err == nil && ip.Is4() {
			found[a.Type] = a.Address
		} else if err == nil && ip.IsGlobalUnicast() {
			found6[a.Type] = a.Address
		}
	}
	return cmp.Or(found[core.NodeInternalIP], found[core.NodeExternalIP], found6[core.NodeInternalIP], found6[core.NodeExternalIP])
}

package addon

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/internal/base/chans"
)

// nodes follows the nodes of the cluster.
type nodes struct {
	*Addon
	list     cache.Store
	informer cache.Controller
	deleted  chan struct{}
	prepared chan struct{} // the node has become ready

	unreclaimed bool // the last reclaimOnce found deleted nodes in the register
}

func newNodes(a *Addon) *nodes {
	n := &nodes{Addon: a, deleted: make(chan struct{}, 1), prepared: make(chan struct{}, 1)}
	var events cache.ResourceEventHandlerFuncs
	events.AddFunc = func(any) { chans.Wake(n.changed) }
	events.UpdateFunc = func(any, any) { chans.Wake(n.changed) }
	events.DeleteFunc = func(any) { chans.Wake(n.changed); chans.Wake(n.deleted) }
	n.list, n.informer = cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: listWatch(a.api.core, "nodes"), ObjectType: &core.Node{}, Handler: events,
		Transform: a.stripNode,
	})
	return n
}

// stripNode drops the node's images and other long lists. It keeps what [kube.Node] and
// isSilent read, and all conditions of this node.
func (a *Addon) stripNode(o any) (any, error) {
	n, ok := o.(*core.Node)
	if !ok {
		return o, nil
	}
	small := &core.Node{ObjectMeta: meta.ObjectMeta{Name: n.Name, Labels: n.Labels, Annotations: map[string]string{}, ResourceVersion: n.ResourceVersion}}
	for _, key := range overlayAnnotations {
		small.Annotations[key] = n.Annotations[key]
	}
	if isSilent(n) {
		small.Status.Conditions = []core.NodeCondition{{Type: core.NodeReady, Status: core.ConditionUnknown}}
	}
	if small.Status.Addresses = n.Status.Addresses; n.Name == a.Node {
		small.UID = n.UID
		small.Status.Conditions = n.Status.Conditions
		small.Spec.PodCIDRs = n.Spec.PodCIDRs
	}
	return small, nil
}

// names returns the set of the names of all nodes.
func (n *nodes) names() map[string]bool {
	names := map[string]bool{}
	for _, name := range n.list.ListKeys() {
		names[name] = true
	}
	return names
}

// listNodes returns the current nodes, without relying on any cache.
func (a *Addon) listNodes(ctx context.Context) (nodes []*core.Node, err error) {
	var list core.NodeList
	if err := a.api.core.Get().Resource("nodes").Do(ctx).Into(&list); err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}

	for i := range list.Items {
		nodes = append(nodes, &list.Items[i])
	}
	return nodes, nil
}

// nodesIn returns all nodes in a store.
func nodesIn(store cache.Store) (nodes []*core.Node) {
	for _, o := range store.List() {
		nodes = append(nodes, o.(*core.Node))
	}
	return nodes
}

// nodeIn returns the named node from a store of nodes, or nil.
func nodeIn(nodes cache.Store, name string) *core.Node {
	o, _, _ := nodes.GetByKey(name) // the store never fails
	node, _ := o.(*core.Node)
	return node
}

// leafLabel marks a node as a leaf of the mesh.
const leafLabel = "overweave/leaf"

// isLeaf reports whether a node has the leaf label with any value but "false".
func isLeaf(n *core.Node) bool {
	value, found := n.Labels[leafLabel]
	return found && !strings.EqualFold(value, "false")
}

// isSilent reports whether a node's kubelet has stopped reporting, which usually means that the machine is off.
// Other nodes that are not ready are running, and may only be waiting for their network.
func isSilent(n *core.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c core.NodeCondition) bool {
		return c.Type == core.NodeReady && c.Status == core.ConditionUnknown
	})
}

// IsNode reports whether an address belongs to a node of the cluster, as last seen in the API
// server. It is safe for concurrent use.
func (a *Addon) IsNode(addr netip.Addr) bool {
	nodes := a.health.get().nodes
	return nodes != nil && slices.ContainsFunc(nodes.List(), func(o any) bool {
		return slices.ContainsFunc(o.(*core.Node).Status.Addresses, func(a core.NodeAddress) bool {
			parsed, _ := netip.ParseAddr(a.Address) // some are host names
			return parsed == addr
		})
	})
}

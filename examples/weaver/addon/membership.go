package addon

import (
	"context"
	"fmt"

	core "k8s.io/api/core/v1"
	failures "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh/peer"
)

// Membership describes the cluster that this node is in, according to the API server.
type Membership struct {
	// Cluster is the UID of the namespace kube-system, which lasts as long as the cluster. It is empty if
	// the add-on's role may not read namespaces.
	Cluster string
	// Leaf reports whether this node has the label overweave/leaf.
	Leaf bool
	// Peers lists the peers that have registered in the ConfigMap.
	Peers []peer.Name
}

// Membership asks the API server about the cluster. It fails if the server does not answer in time.
func (a *Addon) Membership(ctx context.Context) (Membership, error) {
	var system core.Namespace
	err := a.api.core.Get().Resource("namespaces").Name(namespace).Do(ctx).Into(&system)
	if err != nil && !failures.IsForbidden(err) {
		return Membership{}, fmt.Errorf("get namespace %s: %w", namespace, err)
	}

	var self core.Node
	err = a.api.core.Get().Resource("nodes").Name(a.Node).Do(ctx).Into(&self)
	if err != nil && !failures.IsNotFound(err) {
		return Membership{}, fmt.Errorf("get node %s: %w", a.Node, err)
	}

	members, err := a.members(ctx)
	if err != nil {
		return Membership{}, err
	}

	m := Membership{Cluster: string(system.UID), Leaf: isLeaf(&self)}
	for _, registered := range members {
		if name, err := peer.Parse(registered.PeerName); err == nil {
			m.Peers = append(m.Peers, name)
		}
	}
	return m, nil
}

// awaitMembership waits for the API server, and reports whether the daemon belongs to its cluster.
func (n *nodes) awaitMembership(ctx context.Context) (m Membership, belongs bool) {
	if !cache.WaitForCacheSync(ctx.Done(), n.informer.HasSynced) {
		return m, false
	}
	if n.Belongs == nil {
		return m, true
	}

	n.persist(ctx, "cluster not identified", func(ctx context.Context) (err error) {
		m, err = n.Membership(ctx)
		return err
	})
	return m, ctx.Err() == nil && n.Belongs(m)
}

// followLeafLabel passes changes of this node's leaf label to Config.Belongs, until ctx is canceled.
func (n *nodes) followLeafLabel(ctx context.Context, m Membership) {
	for n.Belongs != nil && backoff.Sleep(ctx, checkInterval) == nil {
		self := nodeIn(n.list, n.Node)
		if self == nil || isLeaf(self) == m.Leaf {
			continue
		}

		m.Leaf = !m.Leaf
		n.Belongs(m)
	}
}

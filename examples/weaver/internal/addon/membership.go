package addon

import (
	"context"
	"fmt"

	core "k8s.io/api/core/v1"
	failures "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/overweave/overweave/internal/base/backoff"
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
	// Nodes lists the names of the cluster's nodes, but only while no peer has registered.
	Nodes []string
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
	if err != nil && !failures.IsNotFound(err) && !failures.IsForbidden(err) {
		return Membership{}, fmt.Errorf("get node %s: %w", a.Node, err)
	}

	r, err := a.peekRegister(ctx)
	if err != nil {
		return Membership{}, err
	}

	m := Membership{Cluster: string(system.UID), Leaf: isLeaf(&self)}
	for _, registered := range r.members {
		if name, err := peer.Parse(registered.PeerName); err == nil {
			m.Peers = append(m.Peers, name)
		}
	}
	if len(m.Peers) > 0 {
		return m, nil
	}

	nodes, err := a.listNodes(ctx)
	if err != nil && !failures.IsForbidden(err) {
		return Membership{}, err
	}
	for _, n := range nodes {
		m.Nodes = append(m.Nodes, n.Name)
	}
	return m, nil
}

// followMembership passes the cluster to Config.State until ctx is canceled, and closes Addon.admitted
// when the daemon belongs to it. The caller must wait until the list of nodes is synced.
func (n *nodes) followMembership(ctx context.Context) {
	var last nodeFacts
	for admitted := false; ctx.Err() == nil; _ = backoff.Sleep(ctx, checkInterval) {
		facts := last
		if self := nodeIn(n.list, n.Node); self != nil {
			facts = nodeFacts{self.UID, isLeaf(self)}
		}
		if admitted && facts == last {
			continue
		}
		last = facts

		n.persist(ctx, "cluster not identified", func(ctx context.Context) error {
			m, err := n.Membership(ctx)
			if err == nil && n.State.Belongs(m) && !admitted {
				admitted = true
				close(n.admitted)
			}
			return err
		})
	}
}

// nodeFacts are the parts of this node's object whose change makes the add-on ask for its Membership again.
type nodeFacts struct {
	uid  types.UID // changes when the cluster is restored from a backup of its objects
	leaf bool
}

// awaitAdmission reports whether the daemon belongs to the cluster. It blocks until it does, or until ctx is canceled.
func (a *Addon) awaitAdmission(ctx context.Context) bool {
	if a.State == nil {
		return true
	}

	select {
	case <-a.admitted:
		return true
	case <-ctx.Done():
		return false
	}
}

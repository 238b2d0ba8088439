package addon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
)

// The API server decides which node founds the address ring. A node claims the founding by entering
// itself in the register while no other node holds a ring. The update is a compare-and-swap, so only
// one node can succeed.
//
// A node counts as holding a ring from the moment that it is registered, until its Node object is
// deleted or it reports that it has no ring. Weave Net knows nothing of claims, but it registers
// too, so its ring is respected. Silence is not a report, so a claim never expires.

// foundingDelay is how long a new node listens for an existing ring before it consults the register.
// Most nodes receive a ring in that time, and the register may be incomplete after a reinstallation.
const foundingDelay = 2 * time.Second

// Found waits until the allocator has an address ring, or until ctx is canceled. If no node of the
// cluster holds a ring, one node that is not a leaf creates it. The allocator must belong to this
// node's daemon, and its bootstrap must be [ipam.Manual]. [Addon.Run] must be running too.
func (a *Addon) Found(ctx context.Context, allocator *ipam.Allocator) {
	defer a.health.update(func(h *healthState) { h.noRing = nil })

	if !a.awaitAdmission(ctx) {
		return
	}

	search := newRingSearch(a)
	defer search.seek(nil)

	// The role may not watch ConfigMaps, so the decision is repeated every few seconds.
	retry := backoff.Delay{Min: firstRetry, Max: checkInterval}
	for wait := foundingDelay; !awaitRing(ctx, allocator, wait) && ctx.Err() == nil; wait = retry.Next() {
		limited, cancel := context.WithTimeout(ctx, lastRetry)
		err := a.tryFounding(limited, allocator, search)
		cancel()
		if err != nil {
			err = fmt.Errorf("this node has no address ring: %w", err)
		}
		a.health.update(func(h *healthState) { h.noRing = err })
	}
}

// awaitRing reports whether the allocator has a ring, or gets a ring within the time limit.
func awaitRing(ctx context.Context, allocator *ipam.Allocator, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	if allocator.Prime(ctx) != nil {
		<-ctx.Done() // a busy allocator fails at once
	}
	return hasRing(allocator)
}

func hasRing(allocator *ipam.Allocator) bool { return len(allocator.Status().Entries) > 0 }

// tryFounding creates the ring if this node wins the claim. Otherwise it returns what the node waits for.
func (a *Addon) tryFounding(ctx context.Context, allocator *ipam.Allocator, search *ringSearch) error {
	report, err := a.daemon.ReportOf(ctx, api.Query{Peers: true})
	if err != nil {
		return err
	}
	self := member{report.Router.Name.String(), a.Node}

	var refusal error
	err = a.register(ctx, func(r *register) {
		refusal = nil
		if !hasRing(allocator) { // it may have arrived during a conflict
			refusal = a.claim(ctx, r, self)
		}
	})
	if err != nil {
		return fmt.Errorf("consult the ConfigMap %s: %w", objectName, err)
	}

	holders, _ := errors.AsType[ringHolders](refusal)
	search.seek(holders)
	if len(holders) > 0 {
		return search.explain(holders, report.Router)
	}
	if refusal != nil {
		return refusal
	}

	return allocator.Found(ctx)
}

// claim enters self as the founder. If that is not allowed, it records that self has no ring, and returns the reason.
func (a *Addon) claim(ctx context.Context, r *register, self member) error {
	var nodes []*core.Node
	if watched := a.health.get().nodes; watched != nil {
		nodes = nodesIn(watched)
	}

	err := mayFound(r, a.Node, nodes)
	if err == nil && len(r.members) > 0 {
		// The watched nodes may lag behind the register, and lack the node that has just won the claim.
		if nodes, err = a.listNodes(ctx); err == nil {
			err = mayFound(r, a.Node, nodes)
		}
	}
	if err == nil && a.MayFound != nil {
		err = a.MayFound()
	}
	if err == nil {
		r.enter(self)
		return nil
	}

	// New nodes write nothing, because hundreds of them may be waiting.
	if slices.ContainsFunc(r.holders(nodes), func(n *core.Node) bool { return n.Name == a.Node }) {
		r.ringless[a.Node] = true
	}
	return err
}

// IsFounded asks the API server whether another node holds an address ring. It changes nothing, and
// needs no running daemon.
func (a *Addon) IsFounded(ctx context.Context) (bool, error) {
	r, err := a.peekRegister(ctx)
	if err != nil {
		return false, err
	}

	nodes, err := a.listNodes(ctx)
	return len(r.otherHolders(a.Node, nodes)) > 0, err
}

// mayFound returns nil if the named node, which has no ring, may create the cluster's ring.
func mayFound(r *register, name string, nodes []*core.Node) error {
	if others := r.otherHolders(name, nodes); len(others) > 0 {
		return ringHolders(others)
	}

	// Other nodes would ignore the claim of a node that does not exist.
	i := slices.IndexFunc(nodes, func(n *core.Node) bool { return n.Name == name })
	if i < 0 {
		return fmt.Errorf("the cluster has no Node named %q; set the variable HOSTNAME to this node's name", name)
	}
	if isLeaf(nodes[i]) {
		return fmt.Errorf("a leaf does not found the network; run the add-on on a node without the label %s", leafLabel)
	}
	return nil
}

// holders returns the nodes that count as holding a ring, sorted by name.
func (r *register) holders(nodes []*core.Node) (holders []*core.Node) {
	registered := map[string]bool{}
	for _, m := range r.members {
		registered[m.NodeName] = true
	}

	for _, n := range nodes {
		// The annotation outlasts a deleted ConfigMap, which the nodes need some minutes to fill again.
		hasAddress := n.Annotations[kube.OverlayAddressAnnotation] != ""
		if (registered[n.Name] || hasAddress) && !r.ringless[n.Name] {
			holders = append(holders, n)
		}
	}

	slices.SortFunc(holders, func(x, y *core.Node) int { return strings.Compare(x.Name, y.Name) })
	return holders
}

// otherHolders returns the holders without the named node.
func (r *register) otherHolders(name string, nodes []*core.Node) []*core.Node {
	return slices.DeleteFunc(r.holders(nodes), func(n *core.Node) bool { return n.Name == name })
}

// ringHolders is the refusal to found a ring, because these nodes count as holding a ring.
type ringHolders []*core.Node

func (h ringHolders) Error() string {
	return fmt.Sprintf("node %s and %d others hold a ring", h[0].Name, len(h)-1)
}

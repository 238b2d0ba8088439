package node

import (
	"cmp"
	"context"
	"strings"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/declared"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// Export returns what operators have declared in the whole cluster. All lists are sorted, so two
// exports of an unchanged cluster are equal.
//
// Export asks every host for its part. A host that does not answer causes no error, so check
// [backup.Host.Missed] before you replace an older backup. A leaf that is away has the value
// [backup.LeafAway] there, which is no reason to discard the result.
func (n *Node) Export(ctx context.Context) (c backup.Cluster, err error) {
	err = n.do(ctx, func(ctx context.Context) (err error) {
		c, err = n.declared.Export(ctx)
		return err
	})
	return c, err
}

// Apply creates the missing networks of a backup, and whatever is missing from this host's part.
// Call it on every host, in any order or at the same time. Workloads are restored as parked, and
// [Node.Attach] resumes them. For a week, no host allocates the addresses of the other parts.
//
// Apply never deletes or changes anything that was declared, so it can be repeated. It reports
// differences instead. If a host has allocated one of the backup's addresses for itself, and runs
// no workload in that network, the host gets another address.
//
// Apply first checks the whole backup, and changes nothing if it returns a [*backup.FieldError].
// After that, an item that fails has the outcome [backup.Failed], and Apply continues with the
// next item and returns no error. It waits for the address ring, so give ctx a deadline.
func (n *Node) Apply(ctx context.Context, c backup.Cluster, o backup.Options) (results []backup.Result, err error) {
	err = n.do(ctx, func(ctx context.Context) (err error) {
		results, err = n.declared.Apply(ctx, c, o)
		return err
	})
	return results, err
}

func (b *builder) buildDeclared() error {
	b.declared = declared.New(declared.Config{
		Range:  b.settings.IPAM.Universe,
		Domain: strings.ToLower(strings.Trim(b.settings.Resolver.Domain, ".")),

		Restrictions: b.restrictions,
		SetMark:      b.setMark,

		Machine:     b.machine,
		Store:       b.store,
		Router:      b.engines.Router,
		Pools:       b.pools,
		Networks:    b.engines.Networks,
		Routes:      b.routes,
		HostAddrs:   b.hostAddrs,
		DNS:         b.dns,
		Attachments: b.attachments,
		Rules:       b.rules,

		Ready:         b.Node.Ready,
		AwayLeaves:    b.Node.awayLeaves,
		CheckWorkload: checkDeclared,
		Terms:         b.terms,
		Log:           b.log,
	})
	return nil
}

// awayLeaves returns the leaves from which nothing answers. A leaf that stays away for a day loses its
// address ranges and is then gone, but it is still in every export while it has a movable workload.
func (n *Node) awayLeaves() (names []peer.Name) {
	st := Status{
		Mesh:   n.engines.Router.Status(),
		IPAM:   statusOf(n.engines.IPAM, (*ipam.Allocator).Status),
		Routes: n.engines.Networks.Routes(),
	}

	for _, p := range n.presence(&st) {
		if p.State == snapshot.PeerAway || (p.Leaf && p.State == snapshot.PeerGone) {
			names = append(names, p.Peer)
		}
	}
	return names
}

// checkDeclared applies the rules for a Request to a workload in a backup. It also returns the JSON
// key of the invalid field.
func checkDeclared(w backup.Workload) (key string, err error) {
	check := func(field string, r Request) {
		if err != nil {
			return
		}
		r.ID, r.TAP = w.ID, w.TAP
		_, invalid := r.check()
		key = field
		err = cmp.Or(workload.CheckID(w.ID), invalid)
	}

	check("id", Request{})
	check("names", Request{Names: w.Names, Addresses: w.Addresses, AllowNetworkAddress: true})
	check("routes", Request{Routes: RouteMode(w.Routes)})
	check("labels", Request{Labels: w.Labels})
	check("interface", Request{Interface: w.Interface})
	check("dhcp", Request{DHCP: w.DHCP})
	check("owner", Request{Owner: w.Owner})
	check("queues", Request{Queues: w.Queues})
	check("allowFrom", Request{AllowFrom: w.AllowFrom})
	check("allowTo", Request{AllowTo: w.AllowTo})
	return key, err
}

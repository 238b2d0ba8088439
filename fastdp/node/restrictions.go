package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/routing"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// Unrestrict makes the host a router, if exit is zero: any machine that sends packets via the host then reaches the
// workloads of the default network on all hosts, and those workloads reach the host's other networks. By default, a
// host forwards only for its own workloads, published ports and routes. The choice is stored, and lasts until
// [Node.Restrict] or [Reset] is called. The limits of a gateway stay in force while it has routes. Call
// Unrestrict on an operator's request, and not at every start.
//
// Otherwise exit.Prefix and exit.Network name one of the host's exit routes. An exit gateway refuses subnets that
// other networks had routes to, even after those routes are removed. Unrestrict opens these subnets for the given
// exit route, and logs them.
func (n *Node) Unrestrict(ctx context.Context, exit Route) error {
	return n.do(ctx, func(ctx context.Context) error {
		if exit == (Route{}) {
			return n.setMark(routing.Unrestricted)
		}

		offer, err := n.offerFor(ctx, exit)
		if err != nil {
			return err
		}
		if exit.Prefix.Bits() != 0 {
			return errors.New("unrestrict route: not an exit route; name 0.0.0.0/0 or ::/0")
		}

		if found, err := n.routes.UnrestrictExit(offer); found {
			return err
		}
		return fmt.Errorf("unrestrict route %s: this host is not a gateway for it in that network", exit.Prefix)
	})
}

// Restrict reverses [Node.Unrestrict] for the host, and ends the connections that it no longer forwards. The choice is
// stored, and takes precedence over [Settings.Unrestricted] and [Settings.NoMasquerade]. It also says that the
// host's refusals are intended, so [problem.RoutingRefused] no longer reports them.
func (n *Node) Restrict(ctx context.Context) error {
	return n.do(ctx, func(context.Context) error {
		if err := n.machine.NoNFTables; err != nil {
			return fmt.Errorf("%w: restricting a host needs nftables: %w", ErrUnsupported, err)
		}
		return n.setMark(routing.Restricted)
	})
}

// setMark stores the host's mark, and puts it into effect.
func (n *Node) setMark(mark routing.Mark) error {
	if n.restrictions.Mark() != mark {
		n.log.Info("routing for other machines changed", "restricted", mark != routing.Unrestricted)
	}

	n.restrictions.SetMark(mark)
	return errors.Join(n.hostAddrs.Refresh(), n.store.Flush())
}

func (b *builder) openRestrictions() (err error) {
	b.restrictions, err = routing.OpenRestrictions(b.store)
	return err
}

// keepRouting marks a host that Weave Net has exposed, because Weave Net routes for any machine.
func (b *builder) keepRouting() error {
	b.log.Info("host keeps routing for other machines, as under Weave Net")
	b.restrictions.SetMark(routing.Unrestricted)
	return b.store.Flush()
}

// lifted reports whether the user has asked the host to route, and whether that is limited to inbound connections.
// Whoever turns masquerading off has given other networks a route to the overlay, and so asks for routing too.
func (n *Node) lifted(unmasqueraded bool) (lifted, inboundOnly bool) {
	asked := unmasqueraded || n.settings.Unrestricted

	switch n.restrictions.Mark() {
	case routing.Unrestricted:
		return true, false
	case routing.Unmarked:
		return asked, false
	case routing.ClosedOutbound:
		return asked, asked
	}
	return false, false
}

// unattachedAddresses returns the addresses of this host's containers that the node has not attached: those that
// another program has connected to the bridge, and those that are only allocated. For example, a daemon in a
// container does not see the pods that Weave Net has attached.
func (n *Node) unattachedAddresses() (list []netip.Addr) {
	for _, addr := range n.found.Foreign {
		list = append(list, addr.Addr())
	}

	for _, o := range n.pools.Owners() {
		isHost := overlayip.ParseOwner(o.Owner).Kind == overlayip.Host
		if isHost || movable.IsHolder(o.Owner) || strings.HasPrefix(o.Owner, workload.ServicePrefix) {
			continue
		}

		// The port of a known workload has its addresses. Any further address belongs to a request that may still fail.
		if _, known := n.attachments.Get(o.Owner); known {
			continue
		}
		for _, addr := range o.Addrs {
			list = append(list, addr.Addr())
		}
	}
	return list
}

// refusalProblems reports the clients that the host does not route for, unless the user has chosen that.
func (n *Node) refusalProblems(st *Status) []problem.Problem {
	const maxNamed = 3

	refused := st.Host.Firewall.Refused
	if len(refused) == 0 || n.restrictions.Mark() == routing.Restricted {
		return nil
	}

	var clients []string
	for _, addr := range refused {
		clients = append(clients, addr.String())
	}
	if len(clients) > maxNamed {
		clients = slices.Replace(clients, maxNamed, len(clients), "and others")
	}

	p := problem.RoutingRefused.New("",
		"this host routes only for its own workloads, and has refused connections from %s", strings.Join(clients, ", "))
	p.Remedy = routingRemedy(refused, append(n.hostAddrs.Addresses(), n.settings.IPAM.Universe, n.pools.Range6()))
	return []problem.Problem{p}
}

// routingRemedy names the routes that open the directions in which clients were refused.
func routingRemedy(clients []netip.Addr, overlay []netip.Prefix) string {
	var inbound, outbound bool
	for _, client := range clients {
		isWorkload := slices.ContainsFunc(overlay, func(p netip.Prefix) bool { return p.Contains(client) })
		outbound = outbound || isWorkload
		inbound = inbound || !isWorkload
	}

	var remedy string
	if inbound {
		remedy += "to let a subnet call workloads, use Node.AddRoute with NoMasquerade and Inbound; "
	}
	if outbound {
		remedy += "to let workloads call a subnet, use Node.AddRoute; "
		remedy += "if a workload of this host forwards for the client, attach the workload again with Request.AllowAddresses set to the client's address; "
	}
	return remedy + "to route for anybody, use Node.Unrestrict; to keep refusing without this warning, use Node.Restrict"
}

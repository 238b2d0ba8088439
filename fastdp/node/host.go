package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/input"
)

// ErrHasWorkloads is wrapped by the error of [Node.Leave] while the host has workloads.
var ErrHasWorkloads = errors.New("detach the containers first")

// Connect adds hosts to the list of peers to connect to, or replaces that list. The change is stored, and lasts
// until the node is started with different [Config.Peers]. If some addresses are invalid, Connect applies the
// valid addresses and returns an error.
func (n *Node) Connect(replace bool, peers ...string) error {
	return n.do(context.Background(), func(context.Context) error { return n.targets.Connect(replace, peers) })
}

// Forget removes hosts from the list of peers to connect to. Existing connections stay open.
func (n *Node) Forget(peers ...string) error {
	return n.do(context.Background(), func(context.Context) error { return n.targets.Forget(peers) })
}

// HostInterfaces returns the host's own interfaces on the overlay: first the bridge, if the host has addresses in
// the default network, and then one interface for each named network that the host has joined. They are not
// workloads, and the methods that take an ID do not accept them.
func (n *Node) HostInterfaces() (list []Workload) {
	if addrs := n.hostAddrs.Addresses(); len(addrs) > 0 {
		h := n.host.Status()
		list = append(list, Workload{ID: overlayip.HostID, Interface: h.Bridge, MTU: h.MTU, Addresses: addrs})
	}
	for _, att := range n.attachments.HostInterfaces() {
		list = append(list, n.describe(att, n.machine.Present(att)))
	}
	return list
}

// ExposeNetwork makes the host a member of a named network, and returns its addresses there. The network's
// workloads on all hosts can then reach all of the host's ports. That lasts until HideNetwork is called or the
// network is removed.
//
// A host that has joined a network only as a resolver or gateway offers nothing but DNS, DHCP and ping there, apart
// from the ports that "@host" in Request.AllowTo opens to a workload.
func (n *Node) ExposeNetwork(ctx context.Context, network string) (addrs []netip.Prefix, err error) {
	err = n.do(ctx, func(ctx context.Context) (err error) {
		addrs, err = n.attachments.Expose(ctx, input.Trim(network))
		n.dns.Rebind()
		return err
	})
	return slices.Clone(addrs), err
}

// joinNetwork implements nodeext.Node.JoinNetwork.
func (n *Node) joinNetwork(ctx context.Context, network string) (addrs []netip.Prefix, err error) {
	err = n.do(ctx, func(ctx context.Context) (err error) {
		addrs, err = n.attachments.Join(ctx, network)
		n.dns.Rebind()
		return err
	})
	return slices.Clone(addrs), err
}

// HideNetwork takes the host out of a named network, whose workloads on this host lose their resolver. While a
// workload uses the host as its gateway there, the host stays: HideNetwork then only closes the ports that
// ExposeNetwork has opened, and fails if they are closed already.
func (n *Node) HideNetwork(ctx context.Context, network string) error {
	return n.do(ctx, func(ctx context.Context) error { return n.attachments.Hide(ctx, input.Trim(network)) })
}

// Leave retires the host: it hands the host's share of the address range to other peers, and
// removes the host's own addresses and routes. Detach all workloads first. Afterwards the node
// allocates nothing.
//
// Call [Node.Close] next, which waits up to two seconds for the peers to learn of the handover. If
// they miss it, they reclaim the addresses after a day.
func (n *Node) Leave(ctx context.Context) error {
	return n.do(ctx, func(ctx context.Context) error {
		if !n.pools.Enabled() {
			return fmt.Errorf("%w: address allocation is disabled because %s is empty", ErrUnsupported, n.pools.Terms.Of(nodeext.TermRange))
		}
		if count := n.countWorkloads(); count > 0 {
			return fmt.Errorf("%w (%d attached): other peers would reuse their addresses", ErrHasWorkloads, count)
		}
		if n.routes != nil {
			if err := n.routes.RemoveAll(); err != nil {
				return err
			}
		}
		for _, own := range n.attachments.HostInterfaces() {
			if err := n.attachments.Leave(ctx, own.NetworkID); err != nil {
				return err
			}
		}
		if n.pools.V4 != nil { // an IPv6 block belongs to the peer name, and is never handed over
			if err := n.pools.V4.Release(ctx); err != nil {
				return err
			}
		}
		n.retired.Store(true)
		n.dns.Retire()
		n.log.Info("address space released to other peers")
		if err := n.hostAddrs.RemoveAll(); err != nil {
			n.log.Warn("host address not removed", "err", err)
		}
		return nil
	})
}

// countWorkloads returns how many workloads are running or kept, including the containers of Weave Net.
func (n *Node) countWorkloads() int {
	own := slices.DeleteFunc(n.Workloads(), func(w Workload) bool { return w.Unplugged && !w.Keep })
	foreign := slices.DeleteFunc(slices.Clone(n.found.Foreign), func(p netip.Prefix) bool { return !n.settings.IPAM.Universe.Contains(p.Addr()) })
	return len(own) + len(foreign)
}

// leaveMesh tells the peers that this host has left, and stops the mesh. It takes two seconds at most.
func (n *Node) leaveMesh() {
	if err := n.engines.Router.Leave(context.Background()); err != nil {
		n.log.Warn("peers may not know that this host has left", "err", err)
	}
}

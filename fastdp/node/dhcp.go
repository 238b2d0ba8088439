package node

import (
	"maps"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// provideLeases makes the host's DHCP server take its leases from the node's records.
func (b *builder) provideLeases() error {
	server := b.host.DHCP()
	if server == nil { // a simulated host sends no frames
		return nil
	}
	var previous dhcp.Transactions
	b.store.Get(store.KeyDHCP, &previous)
	maps.DeleteFunc(previous, func(port string, _ dhcp.Transaction) bool {
		_, attached := b.attachments.OfPort(port)
		return !attached
	})
	server.SetSource(b.lease)
	server.Resume(previous, func(t dhcp.Transactions) error { return b.store.Set(store.KeyDHCP, t) })
	return nil
}

// lease is the [dhcp.Source] of the node. It reads the current state for each request, so a renewal
// brings a guest up to date.
func (n *Node) lease(port string) (l dhcp.Lease, ok bool) {
	id, _ := n.attachments.OfPort(port)
	att, _ := n.attachments.Get(id)
	if !att.DHCP || att.Phase == workload.Pending { // the hooks may still refuse a pending guest
		return l, false
	}
	l = n.attachments.Clients.Lease(att)
	if !n.settings.NoDNS {
		host, _ := overlayip.Split(n.attachments.Gateways.HostAddresses(att))
		l.Resolver, l.Domain = n.dns.ResolverFor(att, host), strings.Trim(n.settings.Resolver.Domain, ".")
	}
	return l, true
}

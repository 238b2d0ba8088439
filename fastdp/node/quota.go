package node

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/host/quota"
	"github.com/overweave/overweave/fastdp/node/internal/nameservice"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/packet/igmp"
)

// buildQuota builds the keeper that shares the kernel's tables between the workloads.
func (b *builder) buildQuota() error {
	n := b.Node
	if n.Parts().Host == nil { // a simulated host has no such tables
		return nil
	}
	c := quota.Config{Bridge: n.settings.Host.Bridge, Interfaces: n.quotaInterfaces, Log: n.log}
	if !n.settings.Host.NoMulticastSnooping {
		c.Query = n.queryGroups
	}
	n.quota = quota.NewKeeper(c)
	return nil
}

// quotaInterfaces returns the workloads' interfaces. All interfaces of a namespace count as one workload.
func (n *Node) quotaInterfaces() (list []quota.Interface) {
	for _, att := range n.attachments.List() {
		if att.IsHost() {
			continue
		}
		first := n.attachments.FirstSibling(att)
		i := quota.Interface{Port: att.Port}
		i.Network, i.Name = cmp.Or(first.Network, nameservice.DefaultNetwork), cmp.Or(podName(first), first.ID)
		for _, addr := range att.Addresses {
			i.Addrs = append(i.Addrs, addr.Addr())
		}
		list = append(list, i)
	}
	return list
}

// queryGroups asks the workloads for their multicast groups, as the switch does periodically. The response time is
// short, because a member gets no traffic until the bridge has its report.
func (n *Node) queryGroups() error {
	query := igmp.Query(igmp.QuerierMAC(n.identity.Name.Bytes()), netip.IPv4Unspecified(), 200*time.Millisecond)
	return n.host.Port().Write([][]byte{query})
}

// quotaProblems names the workloads that have exceeded their shares.
func (n *Node) quotaProblems() (list []problem.Problem) {
	if n.quota == nil {
		return nil
	}
	for _, w := range n.quota.ConnectionOverloads() {
		list = append(list, problem.ConnectionsLimited.New(w.Network,
			"the conntrack table is nearly full, so new connections are limited in network %s; most belong to %s", w.Network, w.Name))
	}
	for _, w := range n.quota.GroupOverloads() {
		list = append(list, problem.GroupsLimited.New(w.Network,
			"the bridge's multicast table is nearly full, so groups are limited in network %s; most belong to %s", w.Network, w.Name))
	}
	return list
}

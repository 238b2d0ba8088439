// Package confine closes the ways around a container's outbound access rules that container runtimes create.
//
// The node enforces the rules on the host, at the container's port. A runtime can bypass that port in two ways. It may
// add an interface later, and Docker's embedded DNS server may forward queries from the host's namespace. Neither
// passes a device of ours, so this package blocks them inside the container's namespace. A container with CAP_NET_ADMIN
// can remove the block.
package confine

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// DockerResolver is the address of Docker's embedded DNS server in each container.
var DockerResolver = netip.MustParseAddr("127.0.0.11")

// Resolver reports whether a namespace has outbound access rules. If so, a DNS relay in that namespace must send all
// queries to server, which is zero if the container cannot reach the node's resolver. Resolver is cheap for a namespace
// without rules.
//
// An answer opens an outside name only for the interface that has sent the query. In a container with several
// interfaces, server is therefore the resolver behind the interface with the default route.
func Resolver(s Daemon, ns namespace.Identity) (server netip.Addr, restricted bool) {
	var candidates []node.Workload
	for _, e := range s.Ext().Endpoints.InNamespace(nodeext.NamespaceID(ns)) {
		if e.AllowTo == nil {
			continue
		}
		restricted = true
		if w, _ := s.Workload(e.ID); w.Resolver.IsValid() {
			candidates = append(candidates, w)
		}
	}
	switch len(candidates) {
	case 0:
		return server, restricted
	case 1:
		return candidates[0].Resolver, true
	}
	source := defaultSource(candidates[0].NetNS)
	i := slices.IndexFunc(candidates, func(w node.Workload) bool { return overlayip.Has(w.Addresses, source) })
	return candidates[max(i, 0)].Resolver, true
}

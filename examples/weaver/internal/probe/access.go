package probe

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/mesh/peer"
)

// methodRestricted asks a host whether any of a list of addresses has inbound access rules.
const methodRestricted = "probe/restricted"

func hasInboundRules(r api.Report, addrs []netip.Addr) bool {
	return slices.ContainsFunc(r.Attachments, func(att api.Attachment) bool {
		return att.AllowFrom != "" && slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return overlayip.Has(att.Addresses, addr) })
	})
}

// anyRestricted reports whether a backend has inbound access rules, which would not list a probe. Only a container's
// own host knows its rules. The backends of a service are usually alike, so asking a few hosts is enough.
func (r *run) anyRestricted(ctx context.Context, backends []netip.Addr) bool {
	if local := hasInboundRules(r.report, backends); local || r.cfg.Names == nil {
		return local
	}
	hosts := map[peer.Name]bool{}
	for _, addr := range backends {
		for _, e := range r.cfg.Names.Search(addr.String()) {
			hosts[e.Origin] = true
		}
	}
	delete(hosts, r.report.Router.Name)

	ctx, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	var found atomic.Bool
	var calls sync.WaitGroup
	for _, host := range sample(slices.Collect(maps.Keys(hosts)), maxPeers) {
		calls.Go(func() {
			var restricted bool
			if r.cfg.RPC.Call(ctx, host, methodRestricted, backends, &restricted) == nil && restricted { // Weave Net has no rules
				found.Store(true)
			}
		})
	}
	calls.Wait()
	return found.Load()
}

package nodetest

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
)

// JoinWrapped is like Join, but the node uses the kernel that wrap returns. The caller closes the node.
func (h *Host) JoinWrapped(ctx context.Context, c node.Config, wrap func(machine.Kernel) machine.Kernel) (*node.Node, error) {
	m := h.newRun(new(node.Settings))
	m.Kernel = wrap(m.Kernel)
	m.ServeDNS = func(func(netip.Addr) dnsserver.Zone, machine.Screener) {}

	c.Dir = h.dir(c)
	machine.Use(&c, m)
	return node.Join(ctx, c)
}

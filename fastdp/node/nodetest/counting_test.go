package nodetest

import (
	"context"
	"net/netip"
	"sync/atomic"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/kernel/device"
)

// JoinCounting is like Join, and counts how often the node asks the kernel about a device. The caller closes the node.
func (h *Host) JoinCounting(ctx context.Context, c node.Config, lookups *atomic.Int64) (*node.Node, error) {
	m := h.newRun(new(node.Settings))
	m.Kernel, m.ServeDNS = countingKernel{m.Kernel, lookups}, func(func(netip.Addr) dnsserver.Zone, machine.Screener) {}
	c.Dir = h.dir(c)
	machine.Use(&c, m)
	return node.Join(ctx, c)
}

type countingKernel struct {
	machine.Kernel
	lookups *atomic.Int64
}

func (k countingKernel) Lookup(name string) (device.Link, error) {
	k.lookups.Add(1)
	return k.Kernel.Lookup(name)
}

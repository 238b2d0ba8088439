package wiring

import (
	"cmp"
	"context"

	"github.com/overweave/overweave/fastdp/internal/host/portlimit"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// defaultMaxPortMACs is enough for a container that bridges a large LAN, and a quarter of what other
// peers learn from one host at once, so a single container cannot use up its host's allowance.
const defaultMaxPortMACs = 1024

// limitPorts makes the reconciler limit the MAC addresses on the container ports of the bridge. In
// ModeDirect the datapath has its own limit. A bridge that another program created is left alone.
func (b *Bridge) limitPorts(limit int) {
	if limit < 0 || !b.own || b.Mode == ModeDirect {
		return
	}
	c := portlimit.Config{
		Bridge: b.Name, Max: cmp.Or(limit, defaultMaxPortMACs), Exempt: []string{b.devices.tap, b.devices.inner}, Log: b.host.log,
	}
	b.host.Watch(func(ctx context.Context, _ func()) error {
		for ctx.Err() == nil {
			if err := portlimit.Run(ctx, c); err != nil {
				c.Log.Warn("MAC address limit is not enforced", "err", err)
				backoff.Sleep(ctx, repair.Interval)
			}
		}
		return nil
	})
}

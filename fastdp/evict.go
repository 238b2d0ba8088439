package fastdp

import (
	"context"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// evictProtections removes the held keys of evicted peers. It may block on the kernel.
func (d *Datapath) evictProtections() {
	if p, ok := d.cfg.Protector.(EvictingProtector); ok {
		for _, addr := range d.cfg.Forwarder.Evicted() {
			p.Evict(addr)
		}
	}
}

// watchEvictions handles the peers that are evicted after their links have closed, until ctx is done.
func (d *Datapath) watchEvictions(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer d.cfg.Forwarder.Watch(func(c vswitch.Change) {
		if c.Station == (overlay.MAC{}) {
			chans.Wake(changed)
		}
	})()
	for ctx.Err() == nil {
		d.evictProtections()
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

package ipsec

import (
	"errors"
	"fmt"
	"maps"
)

var errBypassed = errors.New("probes bypass ESP; look for the sysctls disable_xfrm and disable_policy, and for IPsec policies of other programs")

// usage holds the packet counters of a pair's used associations, by direction and SPI.
type usage [2]map[uint32]uint64

// readUsage reads the counters of a pair from the kernel.
func (g *Protector) readUsage(p *pair) (usage, error) {
	u := usage{In: {}, Out: {}}
	if g.native == nil {
		return u, nil
	}
	for _, d := range []Direction{In, Out} {
		selector := p.selector(d)
		for _, a := range g.associations {
			if a.Selector != selector {
				continue
			}
			packets, err := g.native.packets(a.Association)
			if ignoreMissing(err) != nil {
				return u, err
			}
			if packets > 0 {
				u[d][a.SPI] = packets
			}
		}
	}
	return u, nil
}

// Verify returns an error unless the kernel's ESP counters of both directions have changed since the
// previous call, or since the tunnel was opened. A [fastdp.Datapath] calls it after a probe's round trip.
// Only [XFRM] has counters to read; with any other [Kernel], Verify returns nil.
func (p *Protection) Verify() error {
	g := p.g
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.native == nil || p.t.Key == nil || p.closed {
		return nil
	}
	now, err := g.readUsage(p.pair)
	if err == nil && (maps.Equal(now[In], p.used[In]) || maps.Equal(now[Out], p.used[Out])) {
		err = errBypassed
	}
	if p.used = now; err != nil {
		p.fail(fmt.Errorf("ipsec: tunnel to %s: %w", p.t.RemoteAddr, err))
		g.kick()
	}
	return p.err
}

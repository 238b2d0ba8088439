package ipsec

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Release removes all kernel state for a tunnel port, including state from previous runs, and makes
// open tunnels fail. It removes the block last, after which packets sent to the port are
// unencrypted, so delete the tunnel device first. If no Protector is running, use [Reset].
func (g *Protector) Release(port uint16) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.kick()
	if err := g.guard(port); err != nil {
		return err
	}
	var errs []error
	for id, p := range g.pairs {
		if id.port != port {
			continue
		}
		for _, t := range p.open {
			t.fail(errors.New("ipsec: the port was released"))
		}
		p.open, p.held = nil, Block
		errs = append(errs, g.forget(p))
	}
	for _, p := range blocks(port) {
		errs = append(errs, g.drop(p))
	}
	delete(g.ports, port)
	g.notify()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("ipsec: release port %d: %w", port, err)
	}
	return nil
}

// Evict immediately removes the state that closed tunnels or a previous run have left for a remote
// address, instead of keeping it for [Config.Hold]. Open tunnels are not affected. A [fastdp.Datapath]
// calls Evict for peers that were removed on purpose.
func (g *Protector) Evict(remote netip.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range g.pairs {
		if p.remote == remote && len(p.open) == 0 {
			g.warn("remove evicted tunnel", g.forget(p))
		}
	}
}

// RenewHold restarts [Config.Hold] for the state that closed tunnels or a previous run have left for
// a remote address. A [fastdp.Datapath] calls it as described for [fastdp.Config.HostExists].
func (g *Protector) RenewHold(remote netip.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	end := time.Now().Add(g.cfg.Hold)
	for _, p := range g.pairs {
		if p.remote != remote || len(p.open) > 0 {
			continue
		}
		for _, a := range g.associations {
			if a.expires.Equal(p.until) && g.pairOf(a) == p { // the keys of earlier tunnels expire on time
				a.expires = end
			}
		}
		p.until = end
	}
}

// Reset removes all kernel state for a tunnel port, or for all ports if port is 0. It removes as
// much as it can and returns all errors. The blocks are removed last, after which packets sent to
// the port are unencrypted.
//
// Use Reset only when no Protector is running: either to clean up after deleting the tunnel device,
// or before using tunnels without encryption. In the second case, call [fastdp.RemoveTunnels]
// first, so that flows from a previous run do not start sending unencrypted packets.
func Reset(kernel Kernel, port uint16) error {
	policies, associations, err := kernel.List()
	if err != nil {
		return fmt.Errorf("ipsec: reset: %w", err)
	}
	var errs []error
	remove := func(of uint16, request func() error) {
		if port == 0 || port == of {
			errs = append(errs, ignoreMissing(request()))
		}
	}
	for _, a := range associations {
		remove(a.Port, func() error { return kernel.DeleteAssociation(a) })
	}
	for _, p := range policies {
		if p.Action != Block {
			remove(p.Port, func() error { return kernel.DeletePolicy(p) })
		}
	}
	for _, p := range policies {
		if p.Action == Block {
			remove(p.Port, func() error { return kernel.DeletePolicy(p) })
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("ipsec: reset: %w", err)
	}
	return nil
}

// Ports returns the tunnel ports for which a Protector has left state in the kernel, in no
// particular order.
func Ports(kernel Kernel) ([]uint16, error) {
	policies, associations, err := kernel.List()
	if err != nil {
		return nil, fmt.Errorf("ipsec: %w", err)
	}
	ports := map[uint16]bool{}
	for _, p := range policies {
		ports[p.Port] = true
	}
	for _, a := range associations {
		ports[a.Port] = true
	}
	return slices.Collect(maps.Keys(ports)), nil
}

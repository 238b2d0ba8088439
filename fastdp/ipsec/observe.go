package ipsec

import (
	"maps"
	"slices"
)

// ObserveGuard registers a function that repeats the Protector's decisions in a firewall, as a second
// guard in case another program disables the IPsec policies. hostnet.Host.NewDatapath does this for you.
//
// f is called at once, and again before a new port or an unencrypted tunnel is used, and after either is
// removed. It receives the guarded ports, sorted, and the outbound selectors of the tunnels that may pass
// unencrypted in both directions. f must not call the Protector. A later call replaces f.
func (g *Protector) ObserveGuard(f func(ports []uint16, plain []Selector)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.observer = f
	g.notify()
}

func (g *Protector) notify() {
	if g.observer == nil {
		return
	}
	var plain []Selector
	for _, p := range g.policies {
		if p.isPlain() {
			plain = append(plain, p.Selector)
		}
	}
	g.observer(slices.Sorted(maps.Keys(g.ports)), plain)
}

// isPlain reports whether p is the outbound policy of an unencrypted tunnel.
func (p Policy) isPlain() bool { return p.Action == Clear && p.Direction == Out }

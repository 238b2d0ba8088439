package ipsec

import "time"

// The kernel's modules esp4_offload and esp6_offload defer encryption until a GSO packet is segmented
// at the network device, and decrypt packets before GRO merges them. They affect all users of IPsec on
// the host, so this package never loads them. It only makes use of them if somebody else does.

// adoptOffload requests a new outbound key if the offload's module was loaded after the present
// association was added. The kernel decrypts with the offload at once, but an outbound association
// uses the offload only if the module was there first.
func (p *Protection) adoptOffload(now time.Time) error {
	// Weave Net 2.8 ignores the request, and a key change that is under way has to finish first.
	if p.g.native == nil || !p.t.Rekeys || p.old != nil || !p.g.has(p.out) {
		return nil
	}
	if p.out.afterOffload || !p.g.native.offloadLoaded(p.pair.remote) {
		return nil
	}

	p.g.cfg.Log.Debug("ipsec: ESP offload loaded, requesting a new key", "addr", p.t.RemoteAddr)
	return p.renew(flagRenew, now)
}

// isOffloaded reports whether an outbound association has used the offload.
func (g *Protector) isOffloaded(a *association) bool {
	if g.native == nil || !g.has(a) {
		return false
	}

	// An association keeps the offload for life, so the kernel is asked only until it says so.
	if !a.offloaded {
		a.offloaded = g.native.hasSentGSO(a.Association)
	}
	return a.offloaded
}

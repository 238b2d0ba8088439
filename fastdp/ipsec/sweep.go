package ipsec

import (
	"errors"
	"fmt"
	"time"
)

// counters count changes of policies and associations.
type counters struct {
	adopted, repaired, removed uint64
	sweepErr                   error
}

// step runs the expiries, sweeps and key changes that are due, and returns the time until the next step.
func (g *Protector) step(now time.Time) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := g.expire(now)
	if !now.Before(g.sweepAt) {
		g.swept, g.sweepAt = now, now.Add(g.cfg.Sweep)
		g.counters.sweepErr = g.sweep(now)
		g.warn("sweep", g.counters.sweepErr)
	}
	next = earliest(next, g.sweepAt)
	for _, p := range g.pairs {
		for _, t := range p.open {
			next = earliest(next, t.rekey(now))
		}
	}
	return max(0, next.Sub(now))
}

// sweep compares the kernel with the wanted state, and repairs it.
func (g *Protector) sweep(now time.Time) error {
	policies, associations, err := g.cfg.Kernel.List()
	if err != nil {
		return err
	}
	err = g.sweepPolicies(policies)
	g.sweepAssociations(associations, now)
	for _, p := range g.pairs {
		for _, t := range p.open {
			t.repair(now)
		}
	}
	return err
}

// sweepPolicies restores missing and changed policies, the blocks first, and removes unused policies.
func (g *Protector) sweepPolicies(list []Policy) error {
	have := map[policyID]Policy{}
	for _, p := range list {
		if have[p.id()] = p; !g.ports[p.Port] {
			continue
		}
		if _, ok := g.policies[p.id()]; !ok {
			g.counters.removed++
			g.warn("remove unused policy", ignoreMissing(g.cfg.Kernel.DeletePolicy(p)))
		}
	}
	var errs []error
	for _, blocks := range []bool{true, false} {
		for id, want := range g.policies {
			if (want.Action == Block) != blocks || have[id] == want {
				continue
			}
			g.counters.repaired++
			g.cfg.Log.Warn("ipsec: policy changed by another program, restoring it", "action", want.Action, "direction", want.Direction, "to", want.Dst, "port", want.Port)
			errs = append(errs, g.cfg.Kernel.PutPolicy(want))
		}
	}
	return errors.Join(errs...)
}

// sweepAssociations reads the counters, forgets deleted associations, and removes unused associations.
func (g *Protector) sweepAssociations(list []Association, now time.Time) {
	have := map[associationID]Association{}
	for _, a := range list {
		if have[a.id()] = a; !g.ports[a.Port] {
			continue
		}
		if _, ok := g.associations[a.id()]; !ok {
			g.counters.removed++
			g.warn("remove unused association", ignoreMissing(g.cfg.Kernel.DeleteAssociation(a)))
		}
	}
	for id, a := range g.associations {
		k, ok := have[id]
		if !ok {
			delete(g.associations, id)
			continue
		}
		if p := g.pairOf(a); p != nil && a.Selector == p.selector(In) && k.Packets > a.Packets {
			g.reserve(p, now)
		}
		a.Packets, a.Bytes, a.dropped = k.Packets, k.Bytes, k.dropped
	}
}

// has reports whether an association is in the kernel.
func (g *Protector) has(a *association) bool { return a != nil && g.associations[a.id()] == a }

// repair replaces deleted associations. Once the remote uses the new inbound key, it retires the old key.
func (p *Protection) repair(now time.Time) {
	if p.t.Key == nil || p.err != nil {
		return
	}
	if p.old != nil && p.in.Packets > 0 {
		retire(p.old, now.Add(p.g.cfg.Grace))
	}
	if !p.g.has(p.old) {
		p.old = nil
	}
	err := p.repairInbound(now)
	if err == nil {
		err = p.repairOutbound(now)
	}
	if err == nil {
		err = p.adoptOffload(now)
	}
	if err != nil {
		p.fail(err)
	}
}

// repairInbound announces a new key if the association was deleted.
func (p *Protection) repairInbound(now time.Time) error {
	switch {
	case p.g.has(p.in):
		return nil
	case !p.t.Rekeys && now.Sub(p.made) < repairGap:
		return ErrLost // the second time within repairGap: another program keeps deleting it
	case p.t.Rekeys && now.Sub(p.made) < renewGap:
		return nil // the next sweep repairs it
	}
	p.g.counters.repaired++
	p.g.cfg.Log.Warn("ipsec: inbound association deleted by another program, replacing it", "addr", p.t.RemoteAddr)
	return p.announce(0, now)
}

// repairOutbound requests a new key if the association was deleted. The old key must not be used again: that would repeat
// nonces of GCM.
func (p *Protection) repairOutbound(now time.Time) error {
	if !p.ready || p.g.has(p.out) {
		return nil
	}
	if !p.t.Rekeys {
		return ErrLost
	}
	if p.out != nil {
		if p.pair.out == p.out {
			p.pair.out = nil
		}
		p.out = nil
		if err := p.g.apply(p.pair); err != nil {
			return err
		}
	}
	if now.Sub(p.asked) < renewGap {
		return nil
	}
	p.asked = now
	p.g.counters.repaired++
	p.g.cfg.Log.Warn("ipsec: outbound association deleted by another program, requesting a new key", "addr", p.t.RemoteAddr)
	return p.renew(flagRenew, now)
}

// rekey changes the key of inbound packets if that is due, and returns when it is due.
func (p *Protection) rekey(now time.Time) (next time.Time) {
	if p.t.Key == nil || p.err != nil || p.old != nil || !p.ready {
		return time.Time{}
	}
	after := p.g.cfg.RekeyAfter
	if !p.t.Rekeys {
		after = max(after, minRekeyV1)
	}
	due := p.made.Add(after)
	full := p.in.Packets >= p.g.cfg.RekeyPackets && (p.t.Rekeys || now.Sub(p.made) >= minRekeyV1)
	if now.Before(due) && !full && !p.stale {
		return due
	}
	if err := p.renew(0, now); err != nil {
		p.fail(fmt.Errorf("ipsec: new key for the tunnel from %s: %w", p.t.RemoteAddr, err))
	}
	return time.Time{}
}

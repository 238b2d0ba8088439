package ipsec

import "time"

// adopt takes over the state that a previous run left for a port. It is kept for the hold time, so that traffic continues until
// new tunnels replace the old ones.
func (g *Protector) adopt(port uint16, now time.Time) error {
	policies, associations, err := g.cfg.Kernel.List()
	if err != nil {
		return err
	}
	end := now.Add(g.cfg.Hold)
	spis := map[*pair]uint32{}
	for _, p := range policies {
		if p.Port != port || p.Action == Block || !p.Src.IsSingleIP() || !p.Dst.IsSingleIP() {
			continue
		}
		if p.Action == Clear && g.cfg.Trusted != nil && !g.cfg.Trusted.Contains(p.tuple().remote) {
			if err := g.drop(p); err != nil {
				return err
			}
			continue
		}
		pair := g.adoptPolicy(p, end)
		if p.Direction == Out {
			spis[pair] = p.SPI
		} else {
			pair.owner = p.owner
			g.reserve(pair, now)
		}
	}
	for _, a := range associations {
		if a.Port != port {
			continue
		}
		known := &association{Association: a, expires: end}
		p := g.pairOf(known)
		if p == nil || p.reqID != a.ReqID {
			g.counters.removed++ // no policy uses it
			g.warn("remove unused association", ignoreMissing(g.cfg.Kernel.DeleteAssociation(a)))
			continue
		}
		g.counters.adopted++
		g.associations[a.id()] = known
		if a.Selector == p.selector(Out) && spis[p] == a.SPI {
			p.out = known
		}
	}
	g.expire(now)
	return nil
}

// tuple returns the tuple of a policy between two addresses.
func (p Policy) tuple() tuple {
	if p.Direction == In {
		return tuple{p.Dst.Addr(), p.Src.Addr(), p.Port}
	}
	return tuple{p.Src.Addr(), p.Dst.Addr(), p.Port}
}

// adoptPolicy takes over a policy, and returns its pair.
func (g *Protector) adoptPolicy(p Policy, end time.Time) *pair {
	pair := g.pair(p.tuple())
	pair.until = end
	if p.Action == ESP {
		pair.reqID = p.ReqID
	}
	pair.held = max(pair.held, p.Action) // a crash may have left Clear in one direction and ESP in the other; ESP takes precedence
	g.policies[p.id()] = p
	g.counters.adopted++
	return pair
}

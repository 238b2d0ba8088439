package ipsec

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"
)

// tuple identifies the outer packets between two hosts. The kernel has one set of policies for each, whatever peers use it.
type tuple struct {
	local, remote netip.Addr
	port          uint16
}

func (t tuple) compare(o tuple) int {
	return cmp.Or(t.local.Compare(o.local), t.remote.Compare(o.remote), cmp.Compare(t.port, o.port))
}

// selector returns the selector of packets in a direction.
func (t tuple) selector(d Direction) Selector {
	single := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
	if d == In {
		return Selector{Src: single(t.remote), Dst: single(t.local), Port: t.port}
	}
	return Selector{Src: single(t.local), Dst: single(t.remote), Port: t.port}
}

// pair is the state of one tuple. It holds the open tunnels, of which the newest is used, and the state
// that closed tunnels have left. The action of its policies is:
//
//	ESP        while an encrypted tunnel is open
//	Clear      while only unencrypted tunnels are open
//	unchanged  for the hold time after the last tunnel was closed
//
// After the hold time the policies are deleted, and the port's block takes effect. The outbound policy
// selects its association by SPI. A key change is therefore a single request, during which no packet is
// lost or sent unencrypted.
type pair struct {
	tuple
	reqID uint32
	open  []*Protection // the oldest first
	held  Action        // the action during the hold time; Block if nothing is held
	until time.Time     // end of the hold, while no tunnel is open
	out   *association  // named by the outbound policy; may belong to a closed tunnel

	owner    owner
	reserved time.Time // until when no other peer may claim the pair, even if no tunnel is open
}

// association is an association in the kernel.
type association struct {
	Association
	expires time.Time // zero: it is in use

	// These fields are for outbound associations.
	afterOffload bool // it was added after the module of the ESP offload was loaded
	offloaded    bool // it was seen to use the offload
}

// pair returns the state of a tuple, and creates it if necessary.
func (g *Protector) pair(id tuple) *pair {
	p := g.pairs[id]
	if p == nil {
		p = &pair{tuple: id, reqID: g.freeReqID()}
		g.pairs[id] = p
	}
	return p
}

func (g *Protector) freeReqID() uint32 {
	taken := map[uint32]bool{}
	for _, p := range g.pairs {
		taken[p.reqID] = true
	}
	for range reqIDs {
		g.lastReqID = (g.lastReqID + 1) % reqIDs
		if !taken[firstReqID+g.lastReqID] {
			break
		}
	}
	return firstReqID + g.lastReqID // if all IDs are taken, sharing is safe, because the selectors differ
}

// action returns the action of the pair's policies.
func (p *pair) action() Action {
	if len(p.open) == 0 {
		return p.held
	}
	if slices.ContainsFunc(p.open, func(t *Protection) bool { return t.t.Key != nil }) {
		return ESP
	}
	return Clear
}

// outbound returns the association to send with. The newest tunnel that has an outbound association
// wins; without such a tunnel, the current association stays in use.
func (p *pair) outbound() *association {
	for _, t := range slices.Backward(p.open) {
		if t.out != nil {
			return t.out
		}
	}
	return p.out
}

// apply sets the policies of a pair.
func (g *Protector) apply(p *pair) error {
	var errs []error
	for _, d := range []Direction{In, Out} {
		policy := Policy{Selector: p.selector(d), Direction: d, Action: p.action()}
		if policy.Action == Block {
			errs = append(errs, g.drop(policy))
			continue
		}
		p.out = p.outbound()
		if policy.Action == ESP {
			policy.ReqID = p.reqID
			if d == Out && p.out != nil {
				policy.SPI = p.out.SPI
			}
			if d == In && g.native != nil {
				policy.owner = p.owner
			}
		}
		errs = append(errs, g.put(policy))
	}
	return errors.Join(errs...)
}

// forget removes a pair without open tunnels. Its associations go first, because nothing may be
// decrypted once the policies have stopped blocking ICMP errors.
func (g *Protector) forget(p *pair) (err error) {
	p.held, p.out = Block, nil
	for _, a := range g.associations {
		if a.ReqID == p.reqID && g.pairOf(a) == p {
			err = cmp.Or(err, g.remove(a))
		}
	}
	delete(g.pairs, p.tuple)
	return cmp.Or(err, g.apply(p))
}

// pairOf returns the pair of an association.
func (g *Protector) pairOf(a *association) *pair {
	if p := g.pairs[tuple{a.Src.Addr(), a.Dst.Addr(), a.Port}]; p != nil {
		return p
	}
	return g.pairs[tuple{a.Dst.Addr(), a.Src.Addr(), a.Port}]
}

// retire sets the expiry time of an association, unless it already has an expiry time.
func retire(a *association, at time.Time) {
	if a != nil && a.expires.IsZero() {
		a.expires = at
	}
}

// expire removes expired associations and pairs, and returns the time of the next expiry.
func (g *Protector) expire(now time.Time) (next time.Time) {
	for _, a := range g.associations {
		switch {
		case a.expires.IsZero():
		case now.Before(a.expires):
			next = earliest(next, a.expires)
		default:
			g.expireAssociation(a)
		}
	}
	for _, p := range g.pairs {
		switch {
		case len(p.open) > 0:
		case now.Before(p.until):
			next = earliest(next, p.until)
		default:
			g.warn("remove closed tunnel", g.forget(p))
		}
	}
	return next
}

// expireAssociation removes an association. A policy that names it is changed first.
func (g *Protector) expireAssociation(a *association) {
	if p := g.pairOf(a); p != nil && p.out == a {
		p.out = nil
		g.warn("remove expired association", g.apply(p))
	}
	g.warn("remove expired association", g.remove(a))
}

func (g *Protector) warn(what string, err error) {
	if err != nil {
		g.cfg.Log.Warn("ipsec: request to the kernel failed", "request", what, "err", err)
	}
}

// earliest returns the earlier of two times. The zero time counts as never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

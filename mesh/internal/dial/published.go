package dial

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// A peer is normally dialled at the address that its neighbours observe. Behind a proxy, a sidecar or
// NAT, that address does not lead to it, so the Planner falls back to the addresses that the peer
// publishes. On the local network, such an address may belong to an unrelated host. Its target therefore
// names the expected peer in Target.Publisher, and its failures are not reported.

const (
	// maxPublished is how many published addresses of one peer are tried.
	maxPublished = 3
	// maxPublishedAttempts is how many published addresses are dialled at once. They have their own
	// limit, so that the private addresses of other sites cannot delay the observed addresses.
	maxPublishedAttempts = 8
	// publishedTimeout replaces ConnectTimeout, because a sparse mesh waits for the result before it
	// chooses another successor. It allows for one lost SYN.
	publishedTimeout = 2500 * time.Millisecond
	// RetryStranger is the retry interval for a published address at which another host has answered.
	// That host may log each attempt as a wrong password.
	RetryStranger = 6 * time.Hour
)

// key returns the key of the candidate's target. Several peers may publish one private address, so a
// published address has a target for each of them.
func (c candidate) key() string {
	if c.published {
		return c.addr.String() + "@" + c.name.String()
	}
	return c.addr.String()
}

// dialable returns up to maxPublished of a peer's published addresses that can lead to another host,
// leaving out except.
func (p *Planner) dialable(details topology.Details, except netip.AddrPort) []netip.AddrPort {
	addrs := slices.DeleteFunc(details.Profile().Addrs, func(a netip.AddrPort) bool {
		if a == except || a.Port() == 0 || !a.Addr().IsGlobalUnicast() {
			return true
		}
		return slices.Contains(p.topo.Own().Details.Profile().Addrs, a)
	})
	return addrs[:min(len(addrs), maxPublished)]
}

// misleads reports whether an observed address has failed, or is known to lead to another peer.
func (p *Planner) misleads(c candidate) bool {
	t := p.targets.targetOf(c)
	switch {
	case t == nil || (t.answered == 0 && t.err == nil):
		return p.isOccupied(c.addr)
	case t.answered != c.name, t.isBalanced():
		return true
	}

	declined := errors.Is(t.err, reason.ErrLimit) || errors.Is(t.err, reason.ErrSurplus) || errors.Is(t.err, reason.ErrDuplicate)
	return (t.err != nil && !declined) || p.isOccupied(c.addr)
}

// isOccupied reports whether a neighbour is known by an address, so that the address may never be dialled.
func (p *Planner) isOccupied(addr netip.AddrPort) bool {
	for _, c := range p.conns {
		if c.Addr.Addr() == addr.Addr() && p.listener(c).addr == addr {
			return true
		}
	}
	return false
}

// withPublished takes the observed addresses of one unconnected peer, and adds the peer's published
// addresses if no observed address leads to it. It modifies its argument.
func (p *Planner) withPublished(list []candidate) []candidate {
	if len(list) == 0 || (len(list) == 1 && !p.misleads(list[0])) {
		return list
	}
	e := p.topo.Entry(list[0].name)
	if e == nil {
		return list
	}
	addrs := p.dialable(e.Details, netip.AddrPort{})

	// Once two peers behind NAT have connected on their LAN, they observe each other's private
	// addresses. For all other peers, those addresses are as doubtful as before.
	own := e.Details.Profile().Addrs
	if slices.ContainsFunc(list, func(c candidate) bool { return !slices.Contains(own, c.addr) }) {
		for i, c := range list {
			list[i].published = slices.Contains(addrs, c.addr)
		}
	}

	if slices.ContainsFunc(list, func(c candidate) bool { return !p.misleads(c) }) {
		return list
	}
	for _, addr := range addrs {
		if !hasAddr(list, addr) {
			list = append(list, candidate{name: e.Name, addr: addr, published: true})
		}
	}
	return list
}

func hasAddr(list []candidate, addr netip.AddrPort) bool {
	return slices.ContainsFunc(list, func(c candidate) bool { return c.addr == addr })
}

// byPeer groups candidates by their peers.
func byPeer(list []candidate) map[peer.Name][]candidate {
	groups := map[peer.Name][]candidate{}
	for _, c := range list {
		groups[c.name] = append(groups[c.name], c)
	}
	return groups
}

// leadsToStranger reports whether the last attempt has shown that a published address is useless.
func (t *Target) leadsToStranger() bool {
	// Only the publisher gets as far as these two checks.
	if t.Publisher == 0 || errors.Is(t.err, reason.ErrNotAdmitted) || errors.Is(t.err, reason.ErrOtherCluster) {
		return false
	}
	return errors.Is(t.err, reason.ErrUnknown) || (reason.Refused(t.err) && !t.quiet)
}

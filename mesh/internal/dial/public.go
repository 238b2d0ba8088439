package dial

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Once a peer has dialled a host's public address, that address spreads through the topology and the address
// books. A peer that has host targets with public addresses therefore treats an address as public no matter why
// it is dialled: it offers only the PAKE there, and moves the connection to a private address if it can.

// preferredTimeout limits the second look at a host's first address. It allows for one lost SYN.
const preferredTimeout = 1500 * time.Millisecond

// sharedSpace is the range of RFC 6598, which some clouds use for private networks.
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

// addressKinds is an immutable classification of the addresses of the configured targets.
type addressKinds struct {
	first     map[netip.Addr]bool // dialled with any handshake that the policy allows
	public    map[netip.Addr]bool
	alternate map[netip.AddrPort]bool
}

// classifyAddresses must be called whenever the configured targets have changed.
func (p *Planner) classifyAddresses() {
	kinds := &addressKinds{first: map[netip.Addr]bool{}, public: map[netip.Addr]bool{}, alternate: map[netip.AddrPort]bool{}}
	for _, e := range p.targets.direct {
		kinds.first[e.addr] = true
		if e.alternate != nil {
			kinds.first[e.alternate.addr] = true
			kinds.alternate[e.alternate.addrPort(p.cfg.Port)] = true
		}
		if e.public != nil {
			kinds.public[e.public.addr] = true
		}
	}

	// A host that has been removed is still dialled as a former neighbour, and a cloud soon gives its public
	// address to somebody else.
	if old := p.kinds.Load(); old != nil {
		keep := func(addr netip.AddrPort) {
			if old.public[addr.Addr()] {
				kinds.public[addr.Addr()] = true
			}
		}
		for _, m := range p.book {
			keep(m.Addr)
		}
		for _, c := range p.conns {
			keep(c.Addr)
		}
	}
	p.kinds.Store(kinds)
}

// IsPublic reports whether an address that was dialled for a target counts as public. It may be called from any
// goroutine.
func (p *Planner) IsPublic(t *Target, addr netip.Addr) bool {
	kinds := p.kinds.Load()
	switch {
	case t.fallback:
		return addr == t.endpoint.addr
	case kinds == nil, len(kinds.public) == 0:
		return false
	case kinds.first[addr], t.Direct && t.Key != "": // the operator has chosen the address
		return false
	case kinds.public[addr]:
		return true
	}

	// In a large mesh, most members are not targets. A Weave Net member has reached its place without any public
	// address of a host target, and has to be dialled as before.
	if e := p.topo.Entry(t.Sought); e != nil && !e.Details.SupportsPAKE() {
		return false
	}
	return !isPrivate(addr)
}

func isPrivate(addr netip.Addr) bool {
	return addr.IsPrivate() || sharedSpace.Contains(addr) || !addr.IsGlobalUnicast()
}

// PreferredAddrs returns the addresses at which a neighbour should be connected instead of a public or
// alternate address.
func (p *Planner) PreferredAddrs(name peer.Name) []netip.AddrPort {
	c, connected := p.conns[name]
	if !connected {
		return nil
	}

	allPrivate := true
	for _, e := range p.targets.direct {
		named := e.nickname != "" && e.nickname == c.Nickname
		atAlternate := e.alternate != nil && e.alternate.addrPort(p.cfg.Port) == c.Addr
		switch {
		case named && e.alternate != nil && !atAlternate:
			return []netip.AddrPort{e.addrPort(p.cfg.Port), e.alternate.addrPort(p.cfg.Port)}
		case named, atAlternate && e.nickname == "":
			return []netip.AddrPort{e.addrPort(p.cfg.Port)}
		}
		allPrivate = allPrivate && (e.public == nil || isPrivate(e.addr))
	}

	// Some internal networks use public address space. The neighbour's own address is then the right one.
	details := p.topo.Entry(name).Details
	if !allPrivate && slices.Contains(details.Profile().Addrs, c.Addr) {
		return nil
	}

	published := p.dialable(details, c.Addr)
	return slices.DeleteFunc(published, func(a netip.AddrPort) bool { return !isPrivate(a.Addr()) })
}

// preferFirst takes a new connection to a host's public or alternate address, and exchanges it for a connection to
// the first address if that responds by now. A host that is starting is otherwise found at whichever address is
// tried next.
func (d *Dialer) preferFirst(ctx context.Context, other net.Conn, first netip.AddrPort) net.Conn {
	if d.viaOverlay(first.Addr()) {
		return other
	}

	ctx, cancel := context.WithTimeout(ctx, preferredTimeout)
	defer cancel()
	conn, err := d.Network.Dial(ctx, d.From, first)
	if err != nil {
		return other
	}

	_ = other.Close() // nothing has been sent
	return conn
}

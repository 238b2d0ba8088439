package dial

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/mesh/internal/topology"
)

// A distance is the number of trailing bits in which two IPv4 addresses differ. Nothing is sent to find it, so
// it is known for every member, and it is still known after a reboot.
const (
	// siteDistance is the largest distance within one site: a /22 in IPv4, and a /56 in IPv6.
	siteDistance = 10
	// maxDistance stands for addresses that cannot be compared.
	maxDistance = 128
)

func isNear(m *member) bool { return m.Distance <= siteDistance }

// A place holds the addresses that reveal the site of a peer.
type place struct {
	local []netip.Addr // its own addresses
	nat   []netip.Addr // the other addresses at which its neighbours see it
}

// placeOf returns the place of a peer, whose connections were observed at the addresses in seen.
func placeOf(details topology.Details, seen []candidate) (p place) {
	for _, addr := range details.Profile().Addrs {
		p.local = append(p.local, addr.Addr())
	}

	for _, c := range seen {
		if !slices.Contains(p.local, c.addr.Addr()) {
			p.nat = append(p.nat, c.addr.Addr())
		}
	}

	// Weave Net publishes no addresses.
	if len(p.local) == 0 {
		return place{local: p.nat}
	}
	return p
}

// ownPlace is the last known place of the local peer. A peer that is cut off has nobody left to observe it.
type ownPlace struct {
	place
	graph *topology.Graph // that update has last read
}

func (p *ownPlace) update(g *topology.Graph, port uint16) {
	if g == p.graph {
		return
	}
	p.graph = g

	own := g.Own()
	current := placeOf(own.Details, locate(g, own.Name, port))
	if len(current.nat) == 0 && slices.Equal(current.local, p.local) {
		return // the remaining neighbours may all be on this side of the NAT
	}
	p.place = current
}

// distance returns the shortest distance between the addresses of two peers.
func (p place) distance(other place) int {
	shortest := maxDistance
	for _, a := range p.local {
		for _, b := range other.local {
			shortest = min(shortest, addrDistance(a, b))
		}
	}

	// A site may have several subnets behind one NAT. Many sites use the same private subnet, but one site may
	// also have several NAT addresses, so those peers come last within the site.
	sameNAT := slices.ContainsFunc(p.nat, func(a netip.Addr) bool { return slices.Contains(other.nat, a) })
	switch {
	case sameNAT:
		return min(shortest, siteDistance-1)
	case len(p.nat) > 0 && len(other.nat) > 0:
		return max(shortest, siteDistance)
	}
	return shortest
}

func addrDistance(a, b netip.Addr) int {
	if a.Is4() != b.Is4() {
		return maxDistance
	}

	// The lower half of an IPv6 address identifies only the interface.
	x, y := a.As16(), b.As16()
	if a.Is4() {
		return bits.Len64(binary.BigEndian.Uint64(x[8:]) ^ binary.BigEndian.Uint64(y[8:]))
	}
	subnetBits := bits.Len64(binary.BigEndian.Uint64(x[:8]) ^ binary.BigEndian.Uint64(y[:8]))
	return subnetBits + siteDistance - (64 - 56)
}

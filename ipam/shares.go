package ipam

import (
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// A share is the part of the universe that one peer owns.
type share struct {
	fraction float64
	// isHost is false if the peer owns only single addresses, as a station does. The fraction cannot tell
	// this, because a host that joined while another host was down may own very little.
	isHost bool
}

// shares returns the share of each peer that owns a range.
func (p *pool) shares() map[peer.Name]share {
	owned := make(map[peer.Name]share)
	for _, r := range p.ring.Ranges() {
		e := owned[r.Peer]
		owned[r.Peer] = share{e.fraction + p.fraction(r.Range), e.isHost || addr.From64(1).Less(r.Size())}
	}
	return owned
}

// ownedIn returns the number of addresses in r that a peer owns.
func (p *pool) ownedIn(owner peer.Name, r addr.Range) (n addr.Addr) {
	for _, owned := range p.ring.Owned(owner) {
		n = n.Add(owned.Intersect(r).Size())
	}
	return n
}

// ownShare returns the fraction of the universe that this peer can use.
func (p *pool) ownShare() (share float64) {
	for _, r := range p.usable {
		share += p.fraction(r)
	}
	return share
}

// fraction returns the size of a range as a fraction of the universe.
func (p *pool) fraction(r addr.Range) float64 {
	return r.Size().Float64() / p.universe.Size().Float64()
}

// scarce reports whether few addresses are free in the whole universe.
func (p *pool) scarce() bool {
	var free uint64
	for _, d := range p.ring.Donors(0, p.universe) {
		free = sumUp(free, d.Free)
	}
	return free < scarceLeast+p.universe.Size().Uint64()/scarceShare
}

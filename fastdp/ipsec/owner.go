package ipsec

import (
	"errors"
	"hash/crc32"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// errSharedAddress refuses the tunnel to a second host behind one NAT router. ESP has no ports, so neither
// the router nor the outbound policy could tell the two hosts apart.
var errSharedAddress = errors.New("another peer has an ESP tunnel from the same address, probably behind the same NAT")

// An owner identifies the remote peer of a pair, or is zero if that peer is unknown. It is a hash of the
// peer's name, small enough to be stored in the kernel for the next run.
type owner uint32

const maxOwner = 1<<24 - 1

func ownerOf(name peer.Name) owner {
	b := name.Bytes()
	return owner(crc32.ChecksumIEEE(b[:])%maxOwner + 1)
}

// claim gives the pair to a peer, unless it belongs to another peer that still uses it.
func (p *pair) claim(name peer.Name, now time.Time) error {
	connected := slices.ContainsFunc(p.open, func(t *Protection) bool { return t.t.Remote != name })
	restarting := p.owner != 0 && p.owner != ownerOf(name) && now.Before(p.reserved)
	if connected || restarting {
		return errSharedAddress
	}
	p.owner = ownerOf(name)
	return nil
}

// reserve keeps a pair for its owner until the sweeps have shown that the owner's kernel has stopped sending.
// The hold time would be too long for a new host that has inherited the address.
func (g *Protector) reserve(p *pair, now time.Time) { p.reserved = now.Add(g.cfg.Sweep * 3 / 2) }

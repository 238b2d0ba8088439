package nsrules

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// All services share the rules that choose a backend, and a service consists only of elements. The
// map for position n leads from each virtual address to its nth backend, if it has that many. The
// rules try the positions in descending order, and rule n takes a connection with a probability of
// 1/n. A service skips the positions that it lacks, so all of its backends get equal shares:
//
//	numgen random mod 3 0 dnat ip to ip daddr map @backends4-3
//	numgen random mod 2 0 dnat ip to ip daddr map @backends4-2
//	numgen random mod 1 0 dnat ip to ip daddr map @backends4-1
//
// The largest service therefore decides the number of maps and rules. A single map with the random
// number in its key would avoid that, but nft 0.9.8 cannot load such a map, and a container could
// no longer save and restore its firewall. A counter instead of a random number would send the
// first connection of every client to the same backend.

// maxSmall is the number of positions that every new connection may have to try. The further
// positions have their own chain, so that one large service does not slow down the other services.
const maxSmall = 8

// mapName names the map for a position. The first position is 1.
func mapName(ip *nft.IP, position int) string {
	return fmt.Sprintf("backends%d-%d", ip.Version, position)
}

// largeSetName names the set of the virtual addresses with more than maxSmall backends.
func largeSetName(ip *nft.IP) string { return fmt.Sprint("large", ip.Version) }

func balanceChain(ip *nft.IP) string { return fmt.Sprint("balance", ip.Version) }
func largeChain(ip *nft.IP) string   { return fmt.Sprint("balance-large", ip.Version) }

// of returns the services of one IP version.
func (s Services) of(ip *nft.IP) *branch {
	if ip == nft.IPv4 {
		return s.v4
	}
	return s.v6
}

// positions returns the number of maps that the services of an IP version need.
func (s Services) positions(ip *nft.IP) int {
	if b := s.of(ip); b != nil {
		return b.widest
	}
	return 0
}

// changeRules turns the maps, rules and elements for old into those for want.
func changeRules(b *nft.Batch, old, want Services) {
	for before, after := range old.changes(want) {
		changeElements(b, before, after)
	}

	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		changePositions(b, ip, old.positions(ip), want.positions(ip))
	}
}

// changePositions adds or deletes maps, and rewrites the rules that use them.
func changePositions(b *nft.Batch, ip *nft.IP, before, after int) {
	if before == after {
		return
	}
	if before > 0 {
		b.FlushChain(balanceChain(ip))
		b.FlushChain(largeChain(ip))
	}

	for position := before; position > after; position-- {
		b.DeleteSet(mapName(ip, position))
	}
	for position := before + 1; position <= after; position++ {
		b.Set(nftables.Set{Name: mapName(ip, position), KeyType: ip.Addr, IsMap: true, DataType: ip.Addr})
	}

	if after > maxSmall {
		b.Rule(balanceChain(ip), ip.Only(), nft.In(largeSetName(ip), ip.Destination), nft.Jump(largeChain(ip)))
	}
	for position := after; position > 0; position-- {
		chain := balanceChain(ip)
		if position > maxSmall {
			chain = largeChain(ip)
		}

		draw := nft.Expr{
			&expr.Numgen{Register: unix.NFT_REG_1, Type: unix.NFT_NG_RANDOM, Modulus: uint32(position)},
			&expr.Cmp{Op: expr.CmpOpEq, Register: unix.NFT_REG_1, Data: make([]byte, 4)},
		}
		translate := nft.Expr{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: unix.NFT_REG_1}}
		b.Rule(chain, draw, ip.Only(), nft.Mapped(mapName(ip, position), ip.Destination).Load(unix.NFT_REG_1), translate)
	}
}

// changeElements writes the elements that differ between two versions of a service.
func changeElements(b *nft.Batch, before, after Service) {
	virtual := cmp.Or(before.Virtual, after.Virtual)
	ip, key := nft.IPOf(virtual), nftables.SetElement{Key: virtual.AsSlice()}

	changeMembership := func(name func(*nft.IP) string, was, is bool) {
		if was && !is {
			b.Delete(name(ip), key)
		}
		if is && !was {
			b.Add(name(ip), key)
		}
	}
	changeMembership(setName, before.exists(), after.exists())
	changeMembership(largeSetName, len(before.Backends) > maxSmall, len(after.Backends) > maxSmall)

	for position := 1; position <= max(len(before.Backends), len(after.Backends)); position++ {
		old, next := before.backendAt(position), after.backendAt(position)
		if old == next {
			continue
		}
		if old.IsValid() {
			b.Delete(mapName(ip, position), key)
		}
		if next.IsValid() {
			b.Add(mapName(ip, position), nftables.SetElement{Key: key.Key, Val: next.AsSlice()})
		}
	}
}

// backendAt returns the backend at a position, or zero.
func (s Service) backendAt(position int) netip.Addr {
	if position > len(s.Backends) {
		return netip.Addr{}
	}
	return s.Backends[position-1]
}

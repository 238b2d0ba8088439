package nsrules

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// priority puts our chains after the container's own chains. The first NAT chain that translates a connection
// wins, and chains of equal priority run in reverse order of their creation, so a usual priority would let a
// reload of our table bypass a sidecar's redirect.
const priority = 30000

// baseRules adds the sets, and the chains that do not depend on the services.
func baseRules(b *nft.Batch) {
	const output, prerouting, refuse = "output", "prerouting", "refuse"
	b.BaseChain(output, nftables.ChainTypeNAT, nftables.ChainHookOutput, priority)
	b.BaseChain(prerouting, nftables.ChainTypeNAT, nftables.ChainHookPrerouting, priority) // for forwarded packets
	filters := []string{"untranslated-output", "untranslated-forward"}
	b.BaseChain(filters[0], nftables.ChainTypeFilter, nftables.ChainHookOutput, priority)
	b.BaseChain(filters[1], nftables.ChainTypeFilter, nftables.ChainHookForward, priority)

	// A packet still has its virtual address here if the service has no backend, or if the container's rules
	// prevent the translation. The client then gets an error instead of a timeout. Other protocols than TCP
	// and UDP go out unchanged, and find the address unreachable, as if it belonged to a stopped container.
	b.Chain(refuse)
	b.Rule(refuse, nft.InState(expr.CtStateBitINVALID), nft.Return())      // a stray segment of a live connection
	b.Rule(refuse, nft.HasStatus(conntrack.StatusConfirmed), nft.Return()) // older than the rules; see staleFlows
	b.Rule(refuse, nft.Protocol.Is(unix.IPPROTO_TCP), nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}})
	b.Rule(refuse, nft.Protocol.Is(unix.IPPROTO_UDP), nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}})

	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		b.Set(nftables.Set{Name: mapName(ip), KeyType: ip.Addr, IsMap: true, DataType: nftables.TypeVerdict})
		b.Set(nftables.Set{Name: setName(ip), KeyType: ip.Addr})
		isVirtual := slices.Concat(ip.Only(), nft.In(setName(ip), ip.Destination))
		b.Rule(output, ip.Only(), nft.Dispatch(mapName(ip), ip.Destination))
		b.Rule(prerouting, ip.Only(), nft.Dispatch(mapName(ip), ip.Destination))
		// Rejecting a local datagram would make the system call fail with EPERM, which many programs treat
		// as fatal. The datagram goes to the client's own port 0 instead. Nothing can listen there, so the
		// kernel responds as it does for any closed port.
		b.Rule(output, isVirtual, nft.Protocol.Is(unix.IPPROTO_UDP), ip.Source.Load(unix.NFT_REG_1), nft.Value(0, 0).Load(unix.NFT_REG_2),
			nft.Expr{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: unix.NFT_REG_1, RegProtoMin: unix.NFT_REG_2}})
		for _, filter := range filters {
			b.Rule(filter, isVirtual, nft.Goto(refuse))
		}
	}
}

// mapName names the map from the virtual addresses that have backends to their chains.
func mapName(ip *nft.IP) string { return fmt.Sprint("services", ip.Version) }

// setName names the set of all virtual addresses of an IP version.
func setName(ip *nft.IP) string { return fmt.Sprint("virtual", ip.Version) }

// chainName names a service's chain after its contents, so that a change replaces the chain.
func chainName(virtual netip.Addr, backends []netip.Addr) string {
	hash := sha256.Sum256(fmt.Append(nil, virtual, backends))
	return fmt.Sprintf("service-%x", hash[:8])
}

func changeRules(b *nft.Batch, old, want Services) {
	for virtual, before := range old {
		backends, stays := want[virtual]
		if !stays {
			b.Delete(setName(nft.IPOf(virtual)), nftables.SetElement{Key: virtual.AsSlice()})
		}
		if len(before) > 0 && !slices.Equal(before, backends) {
			b.Delete(mapName(nft.IPOf(virtual)), nftables.SetElement{Key: virtual.AsSlice()})
			b.DeleteChain(chainName(virtual, before))
		}
	}
	for virtual, backends := range want {
		ip := nft.IPOf(virtual)
		before, exists := old[virtual]
		if !exists {
			b.Add(setName(ip), nftables.SetElement{Key: virtual.AsSlice()})
		}
		if len(backends) == 0 || slices.Equal(before, backends) {
			continue
		}
		chain := chainName(virtual, backends)
		b.Chain(chain)
		b.Add(mapName(ip), nftables.SetElement{Key: virtual.AsSlice(), VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}})
		// Each rule takes its share of the connections that the rules before it have left. A counter instead
		// of a random number would send the first connection of every client to the same backend.
		for i, backend := range backends {
			b.Rule(chain, nft.Expr{
				&expr.Numgen{Register: unix.NFT_REG_1, Type: unix.NFT_NG_RANDOM, Modulus: uint32(len(backends) - i)},
				&expr.Cmp{Op: expr.CmpOpEq, Register: unix.NFT_REG_1, Data: make([]byte, 4)},
				&expr.Immediate{Register: unix.NFT_REG_1, Data: backend.AsSlice()},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: unix.NFT_REG_1},
			})
		}
	}
}

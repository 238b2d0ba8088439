package nsrules

import (
	"fmt"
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
		b.Set(nftables.Set{Name: setName(ip), KeyType: ip.Addr})
		b.Set(nftables.Set{Name: largeSetName(ip), KeyType: ip.Addr})
		b.Chain(balanceChain(ip))
		b.Chain(largeChain(ip))

		isVirtual := slices.Concat(ip.Only(), nft.In(setName(ip), ip.Destination))
		b.Rule(output, isVirtual, nft.Jump(balanceChain(ip)))
		b.Rule(prerouting, isVirtual, nft.Jump(balanceChain(ip)))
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

// setName names the set of all virtual addresses of an IP version.
func setName(ip *nft.IP) string { return fmt.Sprint("virtual", ip.Version) }

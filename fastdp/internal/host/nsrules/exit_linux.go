package nsrules

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// describe adds the contents of the table for an exit gateway.
func (list redirects) describe(b *nft.Batch) {
	const output, prerouting, postrouting, queries = "output", "prerouting", "postrouting", "queries"
	const filter, responses = "untracked", "responses"

	// Docker translates the queries for its server at the usual priority.
	b.BaseChain(output, nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest-1)
	b.BaseChain(prerouting, nftables.ChainTypeNAT, nftables.ChainHookPrerouting, priority) // for forwarded packets
	b.BaseChain(postrouting, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priority)
	b.BaseChain(filter, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priority)
	b.Chain(queries)
	b.Chain(responses)
	b.Rule(filter, nft.SourcePort.Compare(expr.CmpOpNeq, 0, dnsPort), nft.Accept())
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		isQuery := slices.Concat(nft.Protocol.Is(protocol), nft.DestinationPort.Is16(dnsPort))
		b.Rule(output, isQuery, nft.Jump(queries))
		b.Rule(prerouting, isQuery, nft.Jump(queries))
		// The source address was chosen for the original destination, which may be on another interface.
		b.Rule(postrouting, isQuery, nft.HasStatus(conntrack.StatusDestinationNAT), nft.OutputName.Compare(expr.CmpOpNeq, 'l', 'o', 0), nft.Expr{&expr.Masq{}})
		// When a review has deleted the entry of a flow that bypassed the gateway, a late response would create a
		// new entry. The client's further queries would count as its replies, which NAT rules do not see.
		b.Rule(filter, nft.Protocol.Is(protocol), nft.SourcePort.Is16(dnsPort), nft.DestinationPort.Compare(expr.CmpOpNeq, 0, dnsPort),
			nft.InState(expr.CtStateBitNEW), nft.Jump(responses))
	}
	for _, r := range list {
		action, unsolicited := nft.Return(), nft.Drop()
		switch r.verdict {
		case pass:
			unsolicited = nft.Return()
		case drop:
			action = nft.Drop()
		case toGateway:
			action = append(nft.Value(r.gateway.AsSlice()...).Load(unix.NFT_REG_1),
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(nft.IPOf(r.gateway).Family), RegAddrMin: unix.NFT_REG_1})
		}
		b.Rule(queries, nft.IPOf(r.servers.Addr()).Only(), nft.To(expr.CmpOpEq, r.servers), action)
		b.Rule(responses, nft.IPOf(r.servers.Addr()).Only(), nft.From(expr.CmpOpEq, r.servers), unsolicited)
	}
}

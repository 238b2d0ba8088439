package nftacl

import (
	"slices"

	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// protocols are the fields that may hold the transport protocol, by IP version.
//
// The obvious field is "meta l4proto". But nft 1.0.6 byte-swaps that single byte in the key of an
// interval set, recent kernels reject the swap, and a saved ruleset would not load. The IPv6 header
// does not name the protocol if extension headers follow it, so conntrack's protocol is tried too.
var protocols = map[*nft.IP][]nft.Field{
	nft.IPv4: {nft.Network(9, 1)},
	nft.IPv6: {nft.Network(6, 1), nft.Conntrack(expr.CtKeyPROTOCOL, 1)},
}

// lookUp adds rules that apply the actions to a packet of one IP version if it meets a condition,
// which may be nil, and a set has the key first . protocol . destination port.
func (b Builder) lookUp(chain string, ip *nft.IP, condition nft.Expr, set string, first []nft.Field, actions ...nft.Expr) {
	for _, protocol := range protocols[ip] {
		b.Rule(chain, ip.Only(), condition, nft.In(set, append(slices.Clip(first), protocol, nft.DestinationPort)...), slices.Concat(actions...))
	}
}

package nftchecks

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// This file renders [checks.Allowed]. Sets of subnets by port would need Linux 5.6, so a port has a short chain for
// each field in which it may have any address. A map leads from the shared rules to that chain.

// refusedChain ends the ports' chains, so that one counter has the drops of all ports.
const refusedChain = "not-allowed"

func allowedMap(field string) string { return "allowed-" + field }

// describeAllowed adds the maps, without any ports.
func describeAllowed(b *nft.Batch) {
	for _, f := range checks.AllowedFields() {
		b.Set(nftables.Set{Name: allowedMap(f.Name), KeyType: nftables.TypeIFName, IsMap: true, DataType: nftables.TypeVerdict})
	}
	b.Chain(refusedChain)
	b.Rule(refusedChain, nft.Drop())
}

// forAllowed calls f for each chain that a port needs, with the name of the chain's map.
func forAllowed(p checks.Port, f func(set, chain string, matches []checks.Match)) {
	for _, field := range checks.AllowedFields() {
		if matches := p.Matches(checks.Allowed{Field: field.Field}); len(matches) > 0 {
			set := allowedMap(field.Name)
			f(set, nft.Identifier(set+"-"+p.Name), matches)
		}
	}
}

// addAllowed adds the chains of a port. The maps reach them with goto, so a return skips the rest of the shared chain.
func addAllowed(b *nft.Batch, p checks.Port) {
	forAllowed(p, func(set, chain string, matches []checks.Match) {
		b.Chain(chain)
		for _, m := range matches {
			renderer{Batch: b}.rule(chain, checks.Rule{Tests: []checks.Test{m}, Action: checks.Return})
		}
		b.Rule(chain, nft.Goto(refusedChain))
		b.Add(set, nftables.SetElement{Key: DeviceName(p.Name), VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}})
	})
}

// deleteAllowed reverses addAllowed.
func deleteAllowed(b *nft.Batch, p checks.Port) {
	forAllowed(p, func(set, chain string, _ []checks.Match) {
		b.Delete(set, nftables.SetElement{Key: DeviceName(p.Name)})
		b.DeleteChain(chain)
	})
}

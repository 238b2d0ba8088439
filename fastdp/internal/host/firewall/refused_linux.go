package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// This file records the clients that a host refuses merely because nobody has asked it to route. The kernel keeps
// them in dynamic sets, so the record expires by itself, and outlives the process.

const (
	// refusedTime is how long a client is reported after its last packet.
	refusedTime = time.Hour
	// maxRefused bounds the clients of each IP version. A few examples are enough to find the cause.
	maxRefused = 8
)

func refusedSet(ip *nft.IP) string { return fmt.Sprint("refused", ip.Version) }

// addRefusedChain adds the chain that the verdict record calls.
func addRefusedChain(b *nft.Batch) {
	b.Chain(refusedChain)

	// Invalid packets, such as a stray RST or ICMP error, are no attempt to connect.
	isConnection := nft.InState(expr.CtStateBitNEW | expr.CtStateBitESTABLISHED)
	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		b.Set(nftables.Set{Name: refusedSet(ip), KeyType: ip.Addr, Dynamic: true, HasTimeout: true, Timeout: refusedTime, Size: maxRefused})
		b.Rule(refusedChain, ip.Only(), isConnection, nft.Remember(refusedSet(ip), ip.Source))
	}
}

// refusedClients returns the recorded clients in a fixed order. The caller holds mu.
func (k *Keeper) refusedClients() []netip.Addr {
	if !k.rules.awaitsRequest() {
		return nil
	}
	return recordedClients(k.tables[filterKind])
}

// recordedClients returns the clients that refusedChain has recorded in a table, in a fixed order.
func recordedClients(table *nft.Owner) (list []netip.Addr) {
	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		elements, _ := table.Elements(refusedSet(ip)) // the table's task reports a missing table
		for _, e := range elements {
			if addr, ok := netip.AddrFromSlice(e.Key); ok {
				list = append(list, addr)
			}
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return list
}

package dnshold

import (
	"net/netip"
	"time"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/host/nft"
)

const (
	dnsPort = 53
	chain   = "refusals"
	// priority precedes NAT, which would translate the addresses in a refusal.
	priority = -310
)

// A family names the set with the addresses of one IP version.
type family struct {
	ip  *nft.IP
	set string
}

var families = []family{{nft.IPv4, "servers4"}, {nft.IPv6, "servers6"}}

type table struct {
	name     string
	lifetime time.Duration
}

// write replaces the addresses, and restarts their lifetime. Unless another program has changed the rules, it changes
// only set elements, because the eBPF shortcut pauses after each change of the host's rules.
func (t *table) write(addrs []netip.Addr) error {
	_, err := nft.NewTable(nftables.TableFamilyINet, t.name, 0).Sync(func(b *nft.Batch) { t.describe(b, addrs) })
	if err != nil {
		return err
	}
	return t.renew(addrs) // Sync leaves existing elements with the rest of their lifetime
}

func (t *table) describe(b *nft.Batch, addrs []netip.Addr) {
	b.BaseChain(chain, nftables.ChainTypeFilter, nftables.ChainHookOutput, priority)
	for _, f := range families {
		b.Set(nftables.Set{Name: f.set, KeyType: f.ip.Addr, HasTimeout: true, Timeout: t.lifetime})
		for _, e := range f.elements(addrs) {
			b.Add(f.set, e)
		}
		for _, refusal := range f.ip.Refusals(dnsPort) {
			b.Rule(chain, refusal, nft.In(f.set, f.ip.Source), nft.Drop())
		}
	}
}

func (f family) elements(addrs []netip.Addr) (list []nftables.SetElement) {
	for _, addr := range addrs {
		if nft.IPOf(addr) == f.ip {
			list = append(list, nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	return list
}

// renew replaces the elements in one transaction. It fails if another program has removed the table.
func (t *table) renew(addrs []netip.Addr) error {
	sets := map[string][]nftables.SetElement{}
	for _, f := range families {
		sets[f.set] = f.elements(addrs)
	}
	return nft.NewTable(nftables.TableFamilyINet, t.name, 0).Refill(sets)
}

// Remove removes the rules of the daemon with a bridge. It succeeds if there are none.
func Remove(bridge string) error {
	_, err := nft.NewTable(nftables.TableFamilyINet, tableName(bridge), 0).Remove()
	return err
}

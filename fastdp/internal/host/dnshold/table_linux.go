package dnshold

import (
	"context"
	"net/netip"
	"time"

	"github.com/google/nftables"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/nft"
)

const (
	dnsPort = 53

	// outputPriority precedes defragmentation and conntrack, which must see port 53 in the server's responses.
	// It also precedes NAT, which would translate the addresses in a refusal.
	outputPriority = -450
)

// A family names the sets for the [Addresses] of one IP version.
type family struct {
	ip                     *nft.IP
	held, shared, reserved string
}

var families = []family{
	{nft.IPv4, "servers4", "shared4", "reserved4"},
	{nft.IPv6, "servers6", "shared6", "reserved6"},
}

func tableName(bridge string) string { return ruleset.DNSTables + bridge }

type table struct {
	kernel   *nft.Table
	lifetime time.Duration
}

func newTable(name string, lifetime time.Duration) *table {
	return &table{
		kernel:   nft.NewTable(nftables.TableFamilyINet, name, 0),
		lifetime: lifetime,
	}
}

// write replaces the addresses, and restarts their lifetime. It usually changes only set elements.
func (t *table) write(addrs Addresses) error {
	if len(addrs.Held) == 0 && len(addrs.Shared) == 0 {
		_, err := t.kernel.Remove()
		return err
	}

	sets := elementsOf(addrs)
	_, err := t.kernel.Sync(func(b *nft.Batch) { t.describe(b, addrs, sets) })
	if err != nil {
		return err
	}

	// Sync leaves existing elements with the rest of their lifetime.
	return t.kernel.Refill(sets)
}

// watch calls changed whenever another program may have changed the rules, until ctx is canceled.
func (t *table) watch(ctx context.Context, changed func()) error { return t.kernel.Watch(ctx, changed) }

// elements holds the elements of the table's sets by the name of the set.
type elements = map[string][]nftables.SetElement

func elementsOf(addrs Addresses) elements {
	sets := elements{}
	for _, f := range families {
		sets[f.held] = f.elements(addrs.Held)
		if len(addrs.Shared) > 0 {
			sets[f.shared] = f.elements(addrs.Shared)
			sets[f.reserved] = f.elements(addrs.Reserved)
		}
	}
	return sets
}

func (f family) elements(addrs []netip.Addr) (list []nftables.SetElement) {
	for _, addr := range addrs {
		if nft.IPOf(addr) == f.ip {
			list = append(list, nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	return list
}

func (t *table) describe(b *nft.Batch, addrs Addresses, sets elements) {
	sharing := false
	for _, f := range families {
		for _, name := range []string{f.held, f.shared, f.reserved} {
			list, exists := sets[name]
			if !exists {
				continue
			}

			b.Set(nftables.Set{Name: name, KeyType: f.ip.Addr, HasTimeout: true, Timeout: t.lifetime})
			for _, e := range list {
				b.Add(name, e)
			}
		}
		sharing = sharing || len(sets[f.shared]) > 0
	}

	describeOutput(b, sharing)
	if sharing {
		describeQueries(b, addrs)
		describeReservations(b, sets)
	}
}

// describeOutput adds the rules for the packets that the host sends. They share one base chain, because every
// packet of the host pays for each such chain.
func describeOutput(b *nft.Batch, sharing bool) {
	const responses, fromServer = "responses", "from_server"

	b.Chain(fromServer)
	starts := nft.RefusalStarts(dnsPort)
	if sharing {
		describeResponses(b, fromServer)
		starts = append(starts, SocketPort)
	}
	for _, f := range families {
		for _, refusal := range f.ip.Refusals(dnsPort) {
			b.Rule(fromServer, refusal, nft.In(f.held, f.ip.Source), nft.Drop())
		}
	}

	b.BaseChain(responses, nftables.ChainTypeFilter, nftables.ChainHookOutput, outputPriority)
	b.Rule(responses, b.FromPorts("source_ports", starts...), nft.Goto(fromServer))
}

// Remove removes the rules of the daemon with a bridge. It succeeds if there are none.
func Remove(bridge string) error {
	_, err := nft.NewTable(nftables.TableFamilyINet, tableName(bridge), 0).Remove()
	return err
}

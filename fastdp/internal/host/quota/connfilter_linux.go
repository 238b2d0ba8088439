package quota

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// This file has the nftables rules that limit and throttle the connections of workloads.

var (
	limitedSets   = map[*nft.IP]string{nft.IPv4: "limited4", nft.IPv6: "limited6"}
	throttledSets = map[*nft.IP]string{nft.IPv4: "throttled4", nft.IPv6: "throttled6"}
	rateSets      = map[*nft.IP]string{nft.IPv4: "rates4", nft.IPv6: "rates6"} // filled by the rules
)

// competitionSet has an element while the host, or a workload that is not throttled, has a young connection.
const competitionSet = "competition"

// describe adds the rules that drop the first packet of a connection from or to a limited or throttled workload. The
// kernel inserts an entry only after that packet has passed all hooks. The chain follows destination NAT, so that it
// covers published ports.
func (t *connectionTable) describe(b *nft.Batch) {
	const chain = "connections"
	isFirst, direction := firstPacket(), competitionKey()
	b.Set(nftables.Set{Name: competitionSet, KeyType: nftables.TypeCTDir, HasTimeout: true, Timeout: staleAfter, Dynamic: true})

	// While the kernel recycles, a flood harms only young connections, so it is throttled only if neighbours have any.
	// The meter comes first, because otherwise the flood would save up a burst for the moment when it does harm.
	throttle := nft.Drop()
	if t.recycling {
		throttle = slices.Concat(nft.In(competitionSet, direction), nft.Drop())
	}
	tooFast := nft.Expr{&expr.Limit{
		Type: expr.LimitTypePkts, Over: true, Rate: uint64(t.rate), Unit: expr.LimitTimeSecond, Burst: uint32(t.rate / 8),
	}}

	b.BaseChain(chain, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest+10)
	b.Rule(chain, nft.HasStatus(conntrack.StatusConfirmed), nft.Accept())
	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		limited, throttled := limitedSets[ip], throttledSets[ip]
		b.Set(nftables.Set{Name: limited, KeyType: ip.Addr, HasTimeout: true, Timeout: lifetime})
		b.Set(nftables.Set{Name: throttled, KeyType: ip.Addr, HasTimeout: true, Timeout: lifetime})
		b.Set(nftables.Set{Name: rateSets[ip], KeyType: ip.Addr, HasTimeout: true, Timeout: lifetime, Dynamic: true})

		for _, end := range []nft.Field{ip.Source, ip.Destination} {
			b.Rule(chain, isFirst, ip.Only(), nft.In(limited, end), nft.Drop())
			b.Rule(chain, isFirst, ip.Only(), nft.In(throttled, end), nft.Meter(rateSets[ip], end, tooFast), throttle)
		}
	}

	describeCompetition(b, "competitors-in", nftables.ChainHookInput, nft.InputName)
	describeCompetition(b, "competitors-out", nftables.ChainHookPostrouting, nft.OutputName)
}

// describeCompetition adds a chain that notes the new connections which a flood could harm. The chain follows the
// host's firewall, so that port scans do not count. It precedes source NAT, which would hide the throttled addresses.
func describeCompetition(b *nft.Batch, chain string, hook *nftables.ChainHook, device nft.Field) {
	b.BaseChain(chain, nftables.ChainTypeFilter, hook, *nftables.ChainPriorityNATSource-1)
	b.Rule(chain, nft.HasStatus(conntrack.StatusConfirmed), nft.Accept())

	// Loopback packets get their replies at once, and packets to groups get no tracked replies.
	b.Rule(chain, device.Is([]byte("lo\x00")...), nft.Accept())
	for _, kind := range []byte{unix.PACKET_BROADCAST, unix.PACKET_MULTICAST} {
		b.Rule(chain, nft.Meta(expr.MetaKeyPKTTYPE, 1).Is(kind), nft.Accept())
	}
	for _, groups := range []netip.Prefix{netip.MustParsePrefix("224.0.0.0/3"), netip.MustParsePrefix("ff00::/8")} {
		b.Rule(chain, nft.IPOf(groups.Addr()).Only(), nft.To(expr.CmpOpEq, groups), nft.Accept())
	}

	for _, ip := range []*nft.IP{nft.IPv4, nft.IPv6} {
		throttled := throttledSets[ip]
		b.Rule(chain, firstPacket(), ip.Only(), nft.NotIn(throttled, ip.Source), nft.NotIn(throttled, ip.Destination),
			nft.Remember(competitionSet, competitionKey()))
	}
}

// firstPacket matches a packet whose conntrack entry is not in the table yet.
func firstPacket() nft.Expr {
	return nft.Conntrack(expr.CtKeySTATUS, 4).Masked(binary.NativeEndian.AppendUint32(nil, conntrack.StatusConfirmed)...).Is(0, 0, 0, 0)
}

// competitionKey is the same for all first packets, so that the set serves as a flag.
func competitionKey() nft.Field { return nft.Conntrack(expr.CtKeyDIRECTION, 1) }

// block updates the filter.
func (t *connectionTable) block(interfaces []Interface) error {
	// A new rate replaces the table, and with it the state of the meters, so small changes are ignored.
	const minRate = 8
	rate := max(minRate, int(t.allowance)/max(1, len(t.throttled)))
	if max(rate-t.rate, t.rate-rate) > t.rate/8 {
		t.rate = rate
	}

	sets := elements{}
	for ip := range limitedSets {
		sets[limitedSets[ip]] = nil
		sets[throttledSets[ip]] = nil
	}

	for _, i := range interfaces {
		if _, throttled := t.throttled[i.Workload]; !throttled {
			continue
		}
		names := throttledSets
		if t.limited[i.Workload] {
			names = limitedSets
		}

		for _, addr := range i.Addrs {
			set := names[nft.IPOf(addr)]
			sets[set] = append(sets[set], nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	return t.filter.set(sets)
}

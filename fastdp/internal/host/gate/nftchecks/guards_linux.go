package nftchecks

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// spoofChain is the base chain of the spoof guard.
const spoofChain = "prerouting"

// Describe adds the sets and the rules of the guards to a table, without any ports.
func (g Guards) Describe(b *nft.Batch) {
	name, mac := nftables.TypeIFName, nftables.TypeEtherAddr
	b.Set(nftables.Set{Name: setHosts, KeyType: name})
	b.Set(nftables.Set{Name: SetPorts, KeyType: name})
	b.Set(nftables.Set{Name: setMACs, KeyType: nftables.MustConcatSetType(name, mac)})
	b.Set(nftables.Set{Name: SetAddresses4, KeyType: nftables.MustConcatSetType(name, mac, nftables.TypeIPAddr)})
	b.Set(nftables.Set{Name: SetAddresses6, KeyType: nftables.MustConcatSetType(name, mac, nftables.TypeIP6Addr)})
	b.Set(nftables.Set{Name: mapTargets, KeyType: name, IsMap: true, DataType: nftables.TypeVerdict})
	if g.Spoof || len(g.AddressRanges) > 0 {
		describeAllowed(b)
	}

	sent, received := forSent(b), forReceived(b)
	if g.RA {
		ra := checks.RA()
		sent.baseChain(ra.Name, nftables.ChainHookPrerouting, filterPriority-1)
		sent.limitedTo(nft.In(setHosts, sent.port)).inline(ra.Name, ra)
	}
	if len(g.AddressRanges) > 0 {
		address := checks.Address(g.AddressRanges)
		b.Set(nftables.Set{Name: SetRanged, KeyType: name})
		sent.baseChain(address.Name, nftables.ChainHookPrerouting, filterPriority)
		b.Rule(address.Name, nft.NotIn(SetRanged, sent.port), nft.Accept())
		sent.inline(address.Name, address)
	}
	if g.Spoof {
		sent.baseChain(spoofChain, nftables.ChainHookPrerouting, filterPriority)
		b.Rule(spoofChain, nft.NotIn(SetPorts, sent.port), nft.Accept())
		sent.inline(spoofChain, checks.Spoof())
	}
	if g.Broadcast {
		broadcast := checks.Broadcast()
		b.Set(nftables.Set{Name: SetNoBroadcast, KeyType: name})
		received.baseChain(broadcast.Name, nftables.ChainHookForward, filterPriority)
		b.Rule(broadcast.Name, nft.NotIn(SetNoBroadcast, received.port), nft.Accept())
		received.inline(broadcast.Name, broadcast)
	}
}

// Chains returns the names of the chains in which the guards drop the frames that workloads send.
func (g Guards) Chains() (names []string) {
	var add func(checks.Chain)
	add = func(c checks.Chain) {
		for _, rule := range c.Rules {
			if rule.Action == checks.Call {
				add(rule.Chain)
			}
			if rule.Action == checks.Drop && !slices.Contains(names, c.Name) {
				names = append(names, c.Name)
			}
		}
	}
	for _, c := range (checks.Port{RA: g.RA, AddressRanges: g.AddressRanges}).Guards() {
		add(c)
	}
	if g.Spoof {
		add(checks.Chain{Name: spoofChain, Rules: checks.Spoof().Rules})
	}
	if g.Spoof || len(g.AddressRanges) > 0 {
		names = append(names, refusedChain)
	}
	return names
}

// AddPort puts a port under its guards. The table must have the set [SetNoBroadcast] if the port has the
// broadcast guard.
func AddPort(b *nft.Batch, p checks.Port) {
	if chain := targetChain(p); chain != "" {
		addTargets(b, chain, p.Addrs)
	}
	addAllowed(b, p)
	forElements(p, b.Add)
}

// DeletePort reverses [AddPort].
func DeletePort(b *nft.Batch, p checks.Port) {
	forElements(p, b.Delete)
	deleteAllowed(b, p)
	if chain := targetChain(p); chain != "" {
		b.DeleteChain(chain)
	}
}

// targetChain returns the name of the port's entry in mapTargets, or "" if it needs no entry.
func targetChain(p checks.Port) string {
	if !p.Spoof || !slices.ContainsFunc(p.Addrs, netip.Addr.Is6) {
		return ""
	}
	return nft.Identifier("targets-" + p.Name)
}

// addTargets adds a chain that accepts a neighbour advertisement if its target is one of addrs. A set would
// be simpler, but nft before 1.1 has no name for the target and cannot load a lookup of it.
func addTargets(b *nft.Batch, chain string, addrs []netip.Addr) {
	b.Chain(chain)
	for _, addr := range addrs {
		if addr.Is6() {
			b.Rule(chain, field(checks.Target).Is(addr.AsSlice()...), nft.Accept())
		}
	}
}

// forElements calls f for each set element that belongs to a port.
func forElements(p checks.Port, f func(set string, e nftables.SetElement)) {
	name := DeviceName(p.Name)
	if p.RA {
		f(setHosts, nftables.SetElement{Key: name})
	}
	if p.Spoof {
		f(SetPorts, nftables.SetElement{Key: name})
	}
	if len(p.AddressRanges) > 0 {
		f(SetRanged, nftables.SetElement{Key: name})
	}
	if p.Broadcast {
		f(SetNoBroadcast, nftables.SetElement{Key: name})
	}
	if chain := targetChain(p); chain != "" {
		f(mapTargets, nftables.SetElement{Key: name, VerdictData: &expr.Verdict{Kind: expr.VerdictJump, Chain: chain}})
	}
	if !p.Spoof && !p.Broadcast || p.MAC == nil { // without its elements, a guarded port is cut off
		return
	}
	f(setMACs, nftables.SetElement{Key: nft.Key(name, p.MAC)})
	for i, addr := range p.Addrs {
		element := nftables.SetElement{Key: nft.Key(name, p.MAC, addr.AsSlice())}
		switch {
		case slices.Contains(p.Addrs[:i], addr):
		case addr.Is4():
			f(SetAddresses4, element)
		default:
			f(SetAddresses6, element)
		}
	}
}

// DeviceName returns the name of a device as the key of a set.
func DeviceName(name string) []byte {
	key := make([]byte, unix.IFNAMSIZ)
	copy(key, name)
	return key
}

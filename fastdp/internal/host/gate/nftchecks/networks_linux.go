package nftchecks

import (
	"iter"
	"net/netip"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// The sets of the table that isolates networks.
const (
	setMembers   = "members"    // ports that are in a network
	mapNetworks  = "networks"   // port : chain of its network
	setHostPorts = "host-ports" // ports that lead to the host's own interfaces
	setHostMACs  = "host-macs"  // the MAC addresses of those interfaces
)

// networkChainPrefix starts the name of a network's chain. The rest of the name is the subnet.
const networkChainPrefix = "network-"

func networkChain(subnet netip.Prefix) string {
	return networkChainPrefix + strings.Replace(subnet.String(), "/", "-", 1)
}

// receivedChain is the base chain that checks the frames which leave the bridge.
const receivedChain = "postrouting"

// Isolation adds the rules that keep named networks apart, and the members among ports. all is the range of
// all networks, and replaces Port.Range. Some rules exist only while there is any member, or any port with
// IsHost, so the table must be described again when the first such port comes or the last one goes.
//
// A port that is neither a member nor an uplink is in the default network, even if another program has
// added it to the bridge. The source of a frame is checked before the bridge learns it.
//
// Without members, no port may receive a network's frames. They are then dropped as they enter the bridge, which
// saves every other frame a hook, unless checkReceived is set.
func Isolation(b *nft.Batch, all netip.Prefix, ports iter.Seq[checks.Port], checkReceived bool) {
	sent, received := forSent(b), forReceived(b)
	b.Set(nftables.Set{Name: setMembers, KeyType: nftables.TypeIFName})
	b.Set(nftables.Set{Name: mapNetworks, KeyType: nftables.TypeIFName, IsMap: true, DataType: nftables.TypeVerdict})
	sent.chain(checks.SwitchQueries())
	networks, hasHosts := map[netip.Prefix]bool{}, false
	for p := range ports {
		if p.Network.IsValid() && !networks[p.Network] {
			networks[p.Network] = true
			AddNetwork(b, p.Network)
		}
		AddMember(b, p)
		hasHosts = hasHosts || p.IsHost
	}
	checkNetwork := func(r renderer, base string) {
		if len(networks) > 0 { // every frame pays for a lookup, even in an empty map
			b.Rule(base, nft.Dispatch(mapNetworks, r.port))
		}
		r.limitedTo(notUplink(r.port)).inline(base, checks.Outsider(all))
	}

	const prerouting, input = "prerouting", "input"
	sent.baseChain(prerouting, nftables.ChainHookPrerouting, filterPriority-2)
	if hasHosts {
		b.Set(nftables.Set{Name: setHostPorts, KeyType: nftables.TypeIFName})
		b.Set(nftables.Set{Name: setHostMACs, KeyType: nftables.TypeEtherAddr})
		// With br_netfilter, conntrack would see a routed packet first on the bridge, and would then not
		// masquerade it any more.
		b.Rule(prerouting, nft.In(setHostPorts, nft.InputName), nft.Expr{&expr.Notrack{}})
		// The packet type proves that nftables has not been flushed; see [checks.Vouched].
		vouch := nft.SetMeta(expr.MetaKeyPKTTYPE, nft.Value(unix.PACKET_HOST))
		b.Rule(prerouting, nft.In(setHostMACs, nft.Link(0, 6)), nft.Expr{&expr.Notrack{}}, vouch)
	}
	sent.limitedTo(notUplink(sent.port)).inline(prerouting, checks.ForgedQueries())

	if checkReceived || len(networks) > 0 {
		checkNetwork(sent, prerouting)
		received.baseChain(receivedChain, nftables.ChainHookPostrouting, filterPriority)
		checkNetwork(received, receivedChain)
	} else {
		sent.inline(prerouting, checks.Outsider(all))
	}

	// The bridge's own interface is in the default network. Frames to link-local groups skip prerouting,
	// and the bridge would learn their source if they passed this chain. LLDP's group skips this chain too;
	// see [checks.LLDP].
	sent.baseChain(input, nftables.ChainHookInput, filterPriority)
	sent.inline(input, checks.Outsider(all))
	b.Rule(input, nft.In(setMembers, nft.InputName), nft.Drop())
}

// notUplink matches the ports that do not lead to the overlay.
func notUplink(port nft.Field) (match nft.Expr) {
	for _, prefix := range checks.UplinkPrefixes {
		match = append(match, port.Compare(expr.CmpOpNeq, []byte(prefix)...)...)
	}
	return match
}

// AddNetwork adds the chain for the members of a network. All networks share the chains that it calls.
func AddNetwork(b *nft.Batch, subnet netip.Prefix) {
	chain := networkChain(subnet)
	b.Chain(chain)
	for _, rule := range checks.Member(subnet).Rules {
		renderer{Batch: b}.rule(chain, rule)
	}
}

// DeleteNetwork reverses [AddNetwork]. Delete the network's members first.
func DeleteNetwork(b *nft.Batch, subnet netip.Prefix) { b.DeleteChain(networkChain(subnet)) }

// AddMember puts a port into its network, which must have been added. It does nothing for a port in the
// default network.
func AddMember(b *nft.Batch, p checks.Port) { forMembership(p, b.Add) }

// DeleteMember reverses [AddMember].
func DeleteMember(b *nft.Batch, p checks.Port) {
	forMembership(p, func(set string, e nftables.SetElement) { b.Delete(set, nftables.SetElement{Key: e.Key}) })
}

// forMembership calls f for each set element that puts a port into its network.
func forMembership(p checks.Port, f func(set string, e nftables.SetElement)) {
	name := DeviceName(p.Name)
	if p.Network.IsValid() {
		f(setMembers, nftables.SetElement{Key: name})
		f(mapNetworks, nftables.SetElement{Key: name, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: networkChain(p.Network)}})
	}
	if p.IsHost {
		f(setHostPorts, nftables.SetElement{Key: name})
		f(setHostMACs, nftables.SetElement{Key: p.MAC})
	}
}

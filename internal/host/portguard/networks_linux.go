package portguard

import (
	"bytes"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/link/netmac"
)

const (
	setMembers         = "members"    // ports that are in a network
	mapNetworks        = "networks"   // port : chain of its network
	setHostPorts       = "host-ports" // ports that lead to the host's own interfaces
	setHostMACs        = "host-macs"  // the MAC addresses of those interfaces
	networkChainPrefix = "network-"
	foreign            = "foreign" // the chain for frames from outside a member's network
)

func networkChain(subnet netip.Prefix) string {
	return fmt.Sprintf("%s%s-%d", networkChainPrefix, subnet.Addr(), subnet.Bits())
}

var (
	sourceMAC, destinationMAC = nft.Link(6, 6), nft.Link(0, 6)
	groupBit                  = []byte{1, 0, 0, 0, 0, 0}
	multicastFrame            = destinationMAC.Masked(groupBit...).Is(groupBit...)
)

// inBlock matches the MAC addresses that belong to an IPv4 subnet.
func inBlock(mac nft.Field, subnet netip.Prefix) nft.Expr {
	first, mask := netmac.Block(subnet)
	return mac.Masked(mask...).Is(first...)
}

func deviceName(name string) []byte { return append([]byte(name), make([]byte, nameSize-len(name))...) }

// isolationRules adds the rules that keep named networks apart. all is the range of all networks.
//
// A member may send and receive only frames whose MAC
// addresses are in its network. Any other container may neither send nor receive frames whose source is
// in the range. The source is checked before the bridge learns it.
func isolationRules(b *nft.Batch, all netip.Prefix, ports iter.Seq[Port]) {
	const prerouting, input, postrouting = "prerouting", "input", "postrouting"
	const fromUplink, toUplink, fromQuerier = "from-uplink", "to-uplink", "from-querier"
	b.Set(nftables.Set{Name: setMembers, KeyType: nftables.TypeIFName})
	b.Set(nftables.Set{Name: mapNetworks, KeyType: nftables.TypeIFName, IsMap: true, DataType: nftables.TypeVerdict})
	for _, c := range []struct {
		chain string
		port  nft.Field
	}{{fromUplink, nft.InputName}, {toUplink, nft.OutputName}} {
		b.Chain(c.chain)
		for _, prefix := range uplinkPrefixes {
			b.Rule(c.chain, c.port.Is([]byte(prefix)...), nft.Accept())
		}
		b.Rule(c.chain, nft.Drop())
	}

	// The switch's IGMP and MLD queries are the only frames from outside that members receive. Without
	// them, their multicast groups would expire. Containers must therefore not be able to send such frames.
	b.Chain(fromQuerier)
	b.Chain(foreign)
	for _, q := range netmac.Queries {
		// The EtherType has a rule of its own, because nft would leave it out of a saved ruleset and then
		// also match frames with a VLAN tag.
		sent, received, etherType := q.Name+"-sent", q.Name+"-received", nft.Link(12, 2).Is16(q.EtherType)
		b.Chain(sent)
		b.Rule(sent, hasFields(q.Fields), nft.Goto(fromUplink))
		b.Rule(fromQuerier, etherType, nft.Jump(sent))
		b.Chain(received)
		b.Rule(received, hasFields(q.Fields), nft.Accept())
		b.Rule(foreign, multicastFrame, etherType, nft.Jump(received))
	}
	// Containers must not send other forms of these queries either. Earlier releases deliver them to members,
	// and conntrack may reassemble fragments into a query before the frame reaches a member's port.
	igmp, mld := queries()
	b.Rule(fromQuerier, igmp, nft.Goto(fromUplink))
	b.Rule(fromQuerier, mld, nft.Goto(fromUplink))
	b.Rule(foreign, nft.Drop())

	networks, hasHosts := map[netip.Prefix]bool{}, false
	for p := range ports {
		if p.Network.IsValid() && !networks[p.Network] {
			networks[p.Network] = true
			addNetwork(b, p.Network)
		}
		forMembership(p, b.Add)
		hasHosts = hasHosts || p.isHost()
	}

	b.BaseChain(prerouting, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, filterPriority-2)
	if hasHosts {
		b.Set(nftables.Set{Name: setHostPorts, KeyType: nftables.TypeIFName})
		b.Set(nftables.Set{Name: setHostMACs, KeyType: nftables.TypeEtherAddr})
		// With br_netfilter, conntrack would see a routed packet first on the bridge, and would then not
		// masquerade it any more.
		b.Rule(prerouting, nft.In(setHostPorts, nft.InputName), nft.Expr{&expr.Notrack{}})
		b.Rule(prerouting, nft.In(setHostMACs, destinationMAC), nft.Expr{&expr.Notrack{}})
	}
	b.Rule(prerouting, multicastFrame, nft.Jump(fromQuerier))
	if len(networks) > 0 { // every frame pays for a lookup, even in an empty map
		b.Rule(prerouting, nft.Dispatch(mapNetworks, nft.InputName))
	}
	b.Rule(prerouting, inBlock(sourceMAC, all), nft.Goto(fromUplink))

	// The bridge's own interface is in the default network. Frames to link-local groups such as LLDP's
	// skip prerouting, and the bridge would learn their source if they passed this chain.
	b.BaseChain(input, nftables.ChainTypeFilter, nftables.ChainHookInput, filterPriority)
	b.Rule(input, inBlock(sourceMAC, all), nft.Drop())
	b.Rule(input, nft.In(setMembers, nft.InputName), nft.Drop())

	b.BaseChain(postrouting, nftables.ChainTypeFilter, nftables.ChainHookPostrouting, filterPriority)
	if len(networks) > 0 {
		b.Rule(postrouting, nft.Dispatch(mapNetworks, nft.OutputName))
	}
	b.Rule(postrouting, inBlock(sourceMAC, all), nft.Goto(toUplink))
}

// addNetwork adds the chain for the members of a network.
func addNetwork(b *nft.Batch, subnet netip.Prefix) {
	chain := networkChain(subnet)
	b.Chain(chain)
	b.Rule(chain, inBlock(sourceMAC, subnet), inBlock(destinationMAC, subnet), nft.Accept())
	b.Rule(chain, inBlock(sourceMAC, subnet), multicastFrame, nft.Accept())
	b.Rule(chain, nft.Goto(foreign))
}

// forMembership calls f for each set element that puts a port into its network.
func forMembership(p Port, f func(set string, e nftables.SetElement)) {
	if p.Network.IsValid() {
		f(setMembers, nftables.SetElement{Key: deviceName(p.Name)})
		f(mapNetworks, nftables.SetElement{Key: deviceName(p.Name), VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: networkChain(p.Network)}})
	}
	if p.isHost() {
		f(setHostPorts, nftables.SetElement{Key: deviceName(p.Name)})
		f(setHostMACs, nftables.SetElement{Key: p.MAC})
	}
}

// readMembers returns the networks of the ports in the kernel's table. Earlier releases read the same map
// after a rollback.
func readMembers(table *nft.Table) map[string]netip.Prefix {
	list, _ := table.Elements(mapNetworks) // there may be no table
	members := map[string]netip.Prefix{}
	for _, e := range list {
		_, chain, _ := bytes.Cut(e.Val, []byte(networkChainPrefix)) // the library does not decode verdicts
		if subnet, err := netip.ParsePrefix(strings.Replace(unix.ByteSliceToString(chain), "-", "/", 1)); err == nil {
			members[unix.ByteSliceToString(e.Key)] = subnet
		}
	}
	return members
}

func hasFields(fields []netmac.Field) (match nft.Expr) {
	for _, f := range fields {
		field := nft.Network(uint32(f.Offset), uint32(len(f.Value)))
		if f.Mask != nil {
			field = field.Masked(f.Mask...)
		}
		match = append(match, field.Is(f.Value...)...)
	}
	return match
}

// queries matches all IGMP queries from 0.0.0.0 and all MLD queries from fe80::ffff:0:0:0/80, whatever
// their options, extension headers and VLAN tags.
func queries() (igmp, mld nft.Expr) {
	const igmpQuery, mldQuery = 0x11, 130
	kind, frames := nft.Transport(0, 1), nft.Meta(expr.MetaKeyPROTOCOL, 2)
	igmp = slices.Concat(frames.Is16(unix.ETH_P_IP), nft.IPv4.Source.Is(0, 0, 0, 0), nft.Protocol.Is(unix.IPPROTO_IGMP), kind.Is(igmpQuery))
	mld = slices.Concat(frames.Is16(unix.ETH_P_IPV6), nft.From(expr.CmpOpEq, netmac.Queriers),
		nft.Protocol.Is(unix.IPPROTO_ICMPV6), kind.Is(mldQuery))
	return igmp, mld
}

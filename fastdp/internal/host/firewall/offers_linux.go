package firewall

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// This file limits what the host itself offers to the named networks in which it is not exposed. The rules judge
// every packet from a client, so a connection stops as soon as it is no longer allowed. Their backstop is checks.Offers.

// discoveryPorts are the ports at which operating systems probe their gateway or resolver unasked: NetBIOS, DNS over
// TLS, SSDP, NAT-PMP, multicast DNS and LLMNR. Such a probe is no sign that a user misses a service.
var discoveryPorts = []uint16{137, 853, 1900, 5351, 5353, 5355}

// addOffers adds those rules to the table for named networks.
func addOffers(b *nft.Batch, networks []Network) {
	if !hasUnexposed(networks) {
		return
	}

	const base, offers = "offers-input", "offers"
	addRefusedChain(b)
	b.Chain(offers)
	for _, n := range networks {
		if n.Exposed {
			b.Rule(offers, named(n.Interface).compile(nft.InputName), nft.Accept())
		}
	}
	for _, match := range offered() {
		b.Rule(offers, match, nft.Accept())
	}

	drop := drop.compile("")
	for _, p := range []protocol{tcp, udp} {
		isProtocol := nft.Protocol.Is(byte(p))
		for _, port := range discoveryPorts {
			b.Rule(offers, isProtocol, nft.DestinationPort.Is16(port), drop)
		}
		b.Rule(offers, nft.Meta(expr.MetaKeyPKTTYPE, 1).Is(unix.PACKET_HOST), isProtocol, nft.Jump(refusedChain))
	}
	b.Rule(offers, nft.Count(), drop)

	b.BaseChain(base, nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityFilter)
	b.Rule(base, startingWith(netmac.HostPrefix).compile(nft.InputName), nft.Goto(offers))
}

// offered returns a match for each kind of packet that the host accepts from every network.
func offered() []nft.Expr {
	const dns, dhcp4, dhcp6 = 53, 67, 547
	const echo4, echo6 = 8, 128
	const listenerQuery, neighbourSolicitation, neighbourAdvertisement = 130, 135, 136

	port := func(p protocol, number uint16) nft.Expr {
		return slices.Concat(nft.Protocol.Is(byte(p)), nft.DestinationPort.Is16(number))
	}
	message := func(protocol, kind byte) nft.Expr {
		return slices.Concat(nft.Protocol.Is(protocol), nft.Transport(0, 1).Is(kind))
	}
	return []nft.Expr{
		nft.Reply(),
		nft.InState(expr.CtStateBitRELATED),
		nftacl.IsForHost(),

		port(udp, dns),
		port(tcp, dns),
		port(udp, dhcp4),
		port(udp, dhcp6),

		message(unix.IPPROTO_ICMP, echo4),
		message(unix.IPPROTO_ICMPV6, echo6),
		message(unix.IPPROTO_ICMPV6, neighbourSolicitation),
		message(unix.IPPROTO_ICMPV6, neighbourAdvertisement),

		// Without the queries, the bridge would forget the host's groups, which neighbour discovery needs.
		message(unix.IPPROTO_ICMPV6, listenerQuery),
		nft.Protocol.Is(unix.IPPROTO_IGMP),
	}
}

func hasUnexposed(networks []Network) bool {
	return slices.ContainsFunc(networks, func(n Network) bool { return !n.Exposed })
}

// refusedMembers returns the members whose connections to the host have been dropped. The caller holds mu.
func (k *Keeper) refusedMembers() []netip.Addr {
	if !hasUnexposed(k.rules.Networks) {
		return nil
	}
	return recordedClients(k.tables[networksKind])
}

package guest

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// This file describes the table that gives a gateway the same MAC address on every host. No device
// has that address. The table writes it into the host's ARP and neighbour discovery packets, and
// readdresses the frames that workloads send to it. All later checks see a frame for the host's own
// interface, so the shared address opens no path that the host's own address does not.
//
// Nothing updates the table while the daemon is stopped. A packet is therefore rewritten only if it
// has the MAC address that the host had when the table was written.

// translatePriority is after the gate has restored the header of a sealed frame, and before its checks.
const translatePriority = -500

const (
	setShared = "shared" // the shared MAC addresses
	mapHosts  = "hosts"  // shared MAC address : MAC address of the host's interface in that network
)

// Offsets in ARP packets, and in neighbour solicitations and advertisements.
const (
	arpSenderMACAt, arpSenderAt, arpTargetAt = 8, 14, 24
	reservedAt, targetAt, linkAddressAt      = 5, 8, 26
)

var (
	destinationMAC = nft.Link(0, 6)
	sourceMAC      = nft.Link(6, 6)
)

func (g *Gateways) describeTranslation(b *nft.Batch) {
	if len(g.wanted) == 0 {
		return
	}

	const prerouting, postrouting = "prerouting", "postrouting"
	b.BaseChain(prerouting, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, translatePriority)
	b.BaseChain(postrouting, nftables.ChainTypeFilter, nftables.ChainHookPostrouting, translatePriority)

	g.readdress(b, prerouting)
	g.confineDiscovery(b, prerouting, nft.InputName)
	g.confineDiscovery(b, postrouting, nft.OutputName)
	g.advertise(b, postrouting)
}

// readdress adds the rules that pass the frames for a shared MAC address to the host.
func (g *Gateways) readdress(b *nft.Batch, base string) {
	b.Set(nftables.Set{Name: setShared, KeyType: nftables.TypeEtherAddr})
	b.Set(nftables.Set{Name: mapHosts, KeyType: nftables.TypeEtherAddr, IsMap: true, DataType: nftables.TypeEtherAddr})
	for network, host := range g.hostMACs {
		shared := netmac.Gateway(network)
		b.Add(setShared, nftables.SetElement{Key: shared})
		if host != nil {
			b.Add(mapHosts, nftables.SetElement{Key: shared, Val: host})
		}
	}

	const chain = "to-gateway"
	b.Chain(chain)
	for _, prefix := range checks.UplinkPrefixes { // otherwise several hosts would route a flooded frame
		b.Rule(chain, nft.InputName.Is([]byte(prefix)...), nft.Drop())
	}

	// The bridge has looked for its own address before this hook, and the IP stack trusts the result.
	toBridge := destinationMAC.Is(netmac.Gateway(netip.Prefix{})...)
	b.Rule(chain, toBridge, nft.SetMeta(expr.MetaKeyPKTTYPE, nft.Value(unix.PACKET_HOST)))
	b.Rule(chain, nft.Write(expr.PayloadBaseLLHeader, 0, 6, nft.Mapped(mapHosts, destinationMAC)), nft.Accept())
	b.Rule(chain, nft.Drop())

	// The host sends from its own address, so a frame from a shared address is forged.
	b.Rule(base, nft.In(setShared, sourceMAC), nft.Drop())
	b.Rule(base, nft.In(setShared, destinationMAC), nft.Goto(chain))
}

// confineDiscovery does for the IPv6 gateways what describeConfinement does for the IPv4 gateways.
func (g *Gateways) confineDiscovery(b *nft.Batch, base string, port nft.Field) {
	if !slices.ContainsFunc(g.wanted, func(gateway Gateway) bool { return gateway.Addr.Is6() }) {
		return
	}

	// nft cannot load a saved lookup of the target, so each gateway has its own rules.
	chain := base + "-uplink"
	b.Chain(chain)
	for _, gateway := range g.wanted {
		if addr := gateway.Addr.AsSlice(); gateway.Addr.Is6() {
			b.Rule(chain, isDiscovery(), nft.IPv6.Source.Is(addr...), nft.Drop())
			b.Rule(chain, isDiscovery(), nft.Transport(targetAt, 16).Is(addr...), nft.Drop())
		}
	}

	for _, prefix := range checks.UplinkPrefixes {
		b.Rule(base, isDiscovery(), port.Is([]byte(prefix)...), nft.Jump(chain))
	}
}

// advertise adds the rules that replace the host's MAC address in the ARP and neighbour discovery
// packets from a gateway. That includes requests, because their receiver caches the sender.
func (g *Gateways) advertise(b *nft.Batch, base string) {
	arp := nftchecks.Branch(b, base, "advertise-arp", unix.ETH_P_ARP)

	const discovery = "advertise-discovery"
	b.Chain(discovery)
	b.Rule(base, isDiscovery(), nft.Jump(discovery))

	for _, gateway := range g.wanted {
		addr := gateway.Addr.AsSlice()
		host := g.hostMACs[gateway.Network]
		shared := netmac.Gateway(gateway.Network)

		switch {
		case host == nil:
		case gateway.Addr.Is4():
			arp(
				nft.Network(arpSenderMACAt, 6).Is(host...),
				nft.Network(arpSenderAt, 4).Is(addr...),
				nft.Write(expr.PayloadBaseNetworkHeader, arpSenderMACAt, 6, nft.Value(shared...)),
			)
		default:
			b.Rule(discovery,
				isDiscovery(),
				nft.IPv6.Source.Is(addr...),
				nft.Transport(linkAddressAt, 6).Is(host...),
				nft.Write(expr.PayloadBaseTransportHeader, linkAddressAt, 6, nft.Value(shared...)),
				nft.Write(expr.PayloadBaseTransportHeader, reservedAt, 3, nft.Value(keepChecksum(host, shared)...)),
			)
		}
	}
}

// isDiscovery matches neighbour solicitations and advertisements.
func isDiscovery() nft.Expr {
	const solicitation, advertisement = 135, 136
	return slices.Concat(
		nft.Meta(expr.MetaKeyPROTOCOL, 2).Is16(unix.ETH_P_IPV6),
		nft.Protocol.Is(unix.IPPROTO_ICMPV6),
		nft.Transport(0, 1).Between([]byte{solicitation}, []byte{advertisement}),
	)
}

// keepChecksum returns three reserved bytes that keep the checksum of a neighbour discovery packet
// right when its MAC address is replaced. Receivers must ignore these bytes (RFC 4861, section 4.4).
//
// The kernel could update the checksum instead, but nft omits that step when it saves a rule. It
// would also add that step to a write of only two bytes, because it has a name for that field.
func keepChecksum(from, to net.HardwareAddr) []byte {
	minusTo := checksum.Final(checksum.Sum(to, 0))
	difference := ^checksum.Final(checksum.Sum(from, uint32(minusTo)))
	return binary.BigEndian.AppendUint16([]byte{0}, difference)
}

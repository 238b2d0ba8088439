package tunnelguard

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// Every packet of the host passes the base chains, and an encrypted packet passes them twice: as UDP and as ESP.
// Their first rule therefore dismisses the packets that do not concern them, and a tunnel packet gets its verdict
// without a jump.
//
// The rules that read a request ID come in a second transaction; see [nft.Batch.Rule]. The
// rules that stop plaintext precede them, so that those are never missing.
const (
	setPorts     = "tunnel-ports"
	setProtocols = "tunnel-protocols" // UDP, and the protocols whose errors can quote it

	chainInput   = "tunnel-input"
	chainForward = "tunnel-forward"
	chainOutput  = "tunnel-output"

	// These chains get the tunnel packets that none of our associations protects.
	chainReceived = "tunnel-received"
	chainSent     = "tunnel-sent"
)

var families = []*nft.IP{nft.IPv4, nft.IPv6}

// setPlain returns the name of a set of local address . remote address . port.
func setPlain(ip *nft.IP) string { return fmt.Sprint("plain-tunnels", ip.Version) }

func isUDP() nft.Expr { return nft.Protocol.Is(unix.IPPROTO_UDP) }

// compareReqID compares a request ID with the range from FirstReqID to LastReqID. op is expr.CmpOpEq or
// expr.CmpOpNeq. The kernel evaluates a mask faster than a range.
func compareReqID(reqID nft.Field, op expr.CmpOp) nft.Expr {
	mask := binary.NativeEndian.AppendUint32(nil, ^uint32(LastReqID-FirstReqID))
	return reqID.Masked(mask...).Compare(op, binary.NativeEndian.AppendUint32(nil, FirstReqID)...)
}

func isOurs(reqID nft.Field) nft.Expr { return compareReqID(reqID, expr.CmpOpEq) }

// toOtherPort matches the packets that are not addressed to a tunnel port. There is usually one port, and a
// comparison costs a third of a lookup.
func (r Rules) toOtherPort() (match nft.Expr) {
	for _, port := range r.Ports {
		match = append(match, nft.DestinationPort.Compare(expr.CmpOpNeq, binary.BigEndian.AppendUint16(nil, port)...)...)
	}
	return match
}

// hadTunnelPort matches the packets of a flow that was addressed to a tunnel port before destination NAT.
func hadTunnelPort() nft.Expr { return nft.In(setPorts, nft.OriginalPort) }

// isTranslated matches the packets of a flow with destination NAT.
func isTranslated() nft.Expr { return nft.HasStatus(conntrack.StatusDestinationNAT) }

// Add adds the rules to a table of the inet family. They turn connection tracking on. They do not affect the
// frames on the bridge, or the packets that the host routes without translation.
func (r Rules) Add(b *nft.Batch, bridge string) {
	r.addSets(b)
	r.addInbound(b, bridge)
	r.addOutbound(b)
}

// AddBridged adds a rule to a table of the bridge family, which keeps all bridges of the host from forwarding
// decrypted tunnel packets. With the ESP offload, an uplink decrypts before its bridge looks at the destination
// MAC address, so the bridge would pass a misaddressed packet on to its other ports in plaintext.
//
// The frames inside a tunnel do not match, because decapsulation clears the record of the decryption. The kernel
// accepts the rule only with CONFIG_NFT_BRIDGE_META.
func (r Rules) AddBridged(b *nft.Batch) {
	b.PortSet(setPorts, r.Ports...)
	b.BaseChain(chainForward, nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityRaw)
	b.Rule(chainForward, nft.Decrypted.Is(1), isUDP(), nft.In(setPorts, nft.DestinationPort), nft.Drop())
}

func (r Rules) addSets(b *nft.Batch) {
	b.PortSet(setPorts, r.Ports...)

	b.Set(nftables.Set{Name: setProtocols, KeyType: nftables.TypeInetProto})
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_ICMP, unix.IPPROTO_ICMPV6} {
		b.Add(setProtocols, nftables.SetElement{Key: []byte{protocol}})
	}

	for _, ip := range families {
		b.Set(nftables.Set{Name: setPlain(ip), KeyType: nftables.MustConcatSetType(ip.Addr, ip.Addr, nftables.TypeInetService)})
	}
	for _, t := range r.Plain {
		key := nft.Key(t.Local.AsSlice(), t.Remote.AsSlice(), binary.BigEndian.AppendUint16(nil, t.Port))
		b.Add(setPlain(nft.IPOf(t.Local)), nftables.SetElement{Key: key})
	}
}

// addUnprotected adds a chain that drops the tunnel packets, unless their tunnel is unencrypted on purpose. It tests
// the port again, because a packet without a readable port passes the tests of the base chains.
func addUnprotected(b *nft.Batch, chain string, ends func(*nft.IP) (local, remote nft.Field)) {
	b.Chain(chain)
	for _, ip := range families {
		local, remote := ends(ip)
		b.Rule(chain, ip.Only(), isUDP(), nft.In(setPlain(ip), local, remote, nft.DestinationPort), nft.Accept())
	}
	b.Rule(chain, isUDP(), nft.In(setPorts, nft.DestinationPort), nft.Drop())
}

func (r Rules) addInbound(b *nft.Batch, bridge string) {
	addUnprotected(b, chainReceived, func(ip *nft.IP) (local, remote nft.Field) { return ip.Destination, ip.Source })

	// A DNAT rule can divert a decrypted packet to another socket or to another host. One chain in the prerouting
	// hook would see both cases, but all received packets would pay for it.
	const diverted = "tunnel-diverted-in"
	b.Chain(diverted)
	b.Rule(diverted, nft.Decrypted.Is(1), isUDP(), nft.Original(), hadTunnelPort(), isTranslated(), nft.Drop())

	// Without the test of the device, the eBPF shortcut could not prove that bridged packets are unaffected.
	notBridged := nft.InputName.Compare(expr.CmpOpNeq, append([]byte(bridge), 0)...)
	b.BaseChain(chainForward, nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityRaw)
	b.Rule(chainForward, nft.Decrypted.Is(1), notBridged, nft.Goto(diverted))

	b.BaseChain(chainInput, nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityRaw)
	b.Rule(chainInput, nft.Protocol.Compare(expr.CmpOpNeq, unix.IPPROTO_UDP), nft.Accept())
	b.Rule(chainInput, r.toOtherPort(), nft.Goto(diverted))
	b.Rule(chainInput, nft.Decrypted.Is(0), nft.Goto(chainReceived))

	// If the policy of a site-to-site VPN outranks ours, frames are readable behind the VPN's gateway.
	if r.Level == Complete {
		b.Rule(chainInput, isOurs(nft.InboundReqID(0)), nft.Accept())
		b.Rule(chainInput, isOurs(nft.InboundReqID(1)), nft.Accept()) // inside a route-based VPN
		b.Rule(chainInput, nft.Goto(chainReceived))
	}
}

func (r Rules) addOutbound(b *nft.Batch) {
	const other = "tunnel-other" // for the packets that are not UDP to a tunnel port
	b.Chain(other)
	r.addICMP(b, other)

	// A DNAT rule that changes the port keeps the IPsec policies from matching.
	b.Rule(other, isUDP(), nft.Original(), hadTunnelPort(), nft.Drop())

	// Other protocols can have the bytes of a tunnel port in the same place, as ICMP does with its checksum.
	addUnprotected(b, chainSent, func(ip *nft.IP) (local, remote nft.Field) { return ip.Source, ip.Destination })
	b.Rule(chainSent, nft.Goto(other))

	// This chain comes last, because earlier chains can reroute the packet.
	b.BaseChain(chainOutput, nftables.ChainTypeFilter, nftables.ChainHookOutput, math.MaxInt32-1)
	b.Rule(chainOutput, r.toOtherPort(), nft.NotIn(setProtocols, nft.Protocol), nft.Accept())
	b.Rule(chainOutput, r.toOtherPort(), nft.Goto(other))
	b.Rule(chainOutput, nft.WillEncrypt.Is(0), nft.Goto(chainSent))

	if r.Level == Complete {
		b.Rule(chainOutput, compareReqID(nft.OutboundReqID(), expr.CmpOpNeq), nft.Goto(chainSent))
	}
}

// addICMP adds rules to a chain that drop the ICMP errors about tunnel packets. If a firewall rejects such a packet
// or its port is closed, the error quotes the frame as it is after decryption.
func (r Rules) addICMP(b *nft.Batch, chain string) {
	const quoteAt = 8 // the length of the ICMP header

	for _, icmp := range []struct {
		chain                 string
		protocol, echo, reply byte
		protocolAt, udpAt     uint32 // in the quoted packet
	}{
		{chain: "tunnel-icmp4", protocol: unix.IPPROTO_ICMP, echo: 8, reply: 0, protocolAt: 9, udpAt: 20},
		{chain: "tunnel-icmp6", protocol: unix.IPPROTO_ICMPV6, echo: 128, reply: 129, protocolAt: 6, udpAt: 40},
	} {
		b.Chain(icmp.chain)
		b.Rule(chain, nft.Protocol.Is(icmp.protocol), nft.Goto(icmp.chain))
		b.Rule(icmp.chain, nft.OutputName.Is([]byte("lo\x00")...), nft.Accept()) // the host reports a path MTU to itself
		b.Rule(icmp.chain, nft.Transport(0, 1).Is(icmp.echo), nft.Accept())
		b.Rule(icmp.chain, nft.Transport(0, 1).Is(icmp.reply), nft.Accept())

		quotesUDP := nft.Transport(quoteAt+icmp.protocolAt, 1).Is(unix.IPPROTO_UDP)
		for _, port := range r.Ports {
			b.Rule(icmp.chain, quotesUDP, nft.Transport(quoteAt+icmp.udpAt+2, 2).Is16(port), nft.Drop())
		}

		// If the host cannot route a diverted packet, the quote still has the translated port in this hook.
		// nft needs the protocol to load a saved rule with the original port.
		b.Rule(icmp.chain, quotesUDP, nft.Protocol.Is(icmp.protocol), isTranslated(), hadTunnelPort(), nft.Drop())
	}
}

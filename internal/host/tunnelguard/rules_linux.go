package tunnelguard

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
)

const (
	setPorts = "tunnel-ports"

	chainPrerouting = "tunnel-prerouting"
	chainInput      = "tunnel-input"
	chainOutput     = "tunnel-output"
	chainReceived   = "tunnel-received"
	chainSent       = "tunnel-sent"
)

var families = []*nft.IP{nft.IPv4, nft.IPv6}

// setPlain returns the name of a set of local address . remote address . port.
func setPlain(ip *nft.IP) string { return fmt.Sprint("plain-tunnels", ip.Version) }

func isUDP() nft.Expr { return nft.Protocol.Is(unix.IPPROTO_UDP) }

func isOurs(reqID nft.Field) nft.Expr {
	return reqID.Between(binary.BigEndian.AppendUint32(nil, FirstReqID), binary.BigEndian.AppendUint32(nil, LastReqID))
}

// Add adds the rules to a table of the inet family. They turn connection tracking on. They do not affect the
// frames on the bridge, or the packets that the host routes without translation.
func (r Rules) Add(b *nft.Batch, bridge string) {
	r.addSets(b)
	b.Chain(chainReceived)
	b.Chain(chainSent)
	for _, ip := range families {
		b.Rule(chainReceived, ip.Only(), isUDP(), nft.In(setPlain(ip), ip.Destination, ip.Source, nft.DestinationPort), nft.Accept())
		b.Rule(chainSent, ip.Only(), isUDP(), nft.In(setPlain(ip), ip.Source, ip.Destination, nft.DestinationPort), nft.Accept())
	}
	b.Rule(chainReceived, nft.Decrypted.Is(0), nft.Drop())
	b.Rule(chainSent, nft.WillEncrypt.Is(0), nft.Drop())
	if r.Level == Complete {
		// If the policy of a site-to-site VPN outranks ours, frames are readable behind the VPN's gateway.
		b.Rule(chainReceived, isOurs(nft.InboundReqID(0)), nft.Accept())
		b.Rule(chainReceived, isOurs(nft.InboundReqID(1)), nft.Accept()) // inside a route-based VPN
		b.Rule(chainReceived, nft.Drop())
		b.Rule(chainSent, isOurs(nft.OutboundReqID()), nft.Accept())
		b.Rule(chainSent, nft.Drop())
	}

	b.BaseChain(chainInput, nftables.ChainTypeFilter, nftables.ChainHookInput, *nftables.ChainPriorityRaw)
	b.Rule(chainInput, isUDP(), nft.In(setPorts, nft.DestinationPort), nft.Goto(chainReceived))
	// This chain comes last, because earlier chains can reroute the packet.
	b.BaseChain(chainOutput, nftables.ChainTypeFilter, nftables.ChainHookOutput, math.MaxInt32-1)
	b.Rule(chainOutput, isUDP(), nft.In(setPorts, nft.DestinationPort), nft.Goto(chainSent))
	r.addICMP(b)
	r.addNAT(b, bridge)
}

func (r Rules) addSets(b *nft.Batch) {
	b.Set(nftables.Set{Name: setPorts, KeyType: nftables.TypeInetService})
	for _, port := range r.Ports {
		b.Add(setPorts, nftables.SetElement{Key: binary.BigEndian.AppendUint16(nil, port)})
	}
	for _, ip := range families {
		b.Set(nftables.Set{Name: setPlain(ip), KeyType: nftables.MustConcatSetType(ip.Addr, ip.Addr, nftables.TypeInetService)})
	}
	for _, t := range r.Plain {
		key := nft.Key(t.Local.AsSlice(), t.Remote.AsSlice(), binary.BigEndian.AppendUint16(nil, t.Port))
		b.Add(setPlain(nft.IPOf(t.Local)), nftables.SetElement{Key: key})
	}
}

// addICMP drops the ICMP errors about tunnel packets. If a firewall rejects such a packet or its port is
// closed, the error quotes the frame as it is after decryption.
func (r Rules) addICMP(b *nft.Batch) {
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
		b.Rule(icmp.chain, nft.OutputName.Is([]byte("lo\x00")...), nft.Accept()) // the host reports a path MTU to itself
		b.Rule(icmp.chain, nft.Transport(0, 1).Is(icmp.echo), nft.Accept())
		b.Rule(icmp.chain, nft.Transport(0, 1).Is(icmp.reply), nft.Accept())
		for _, port := range r.Ports {
			b.Rule(icmp.chain, nft.Transport(quoteAt+icmp.protocolAt, 1).Is(unix.IPPROTO_UDP), nft.Transport(quoteAt+icmp.udpAt+2, 2).Is16(port), nft.Drop())
		}
		b.Rule(chainOutput, nft.Protocol.Is(icmp.protocol), nft.Goto(icmp.chain))
	}
}

// addNAT drops the tunnel packets that a DNAT rule has diverted before their encryption or after their decryption.
func (r Rules) addNAT(b *nft.Batch, bridge string) {
	const destinationNAT = 0x20 // IPS_DST_NAT
	wasTunnel := slices.Concat(isUDP(), nft.Conntrack(expr.CtKeyDIRECTION, 1).Is(0), nft.In(setPorts, nft.OriginalPort))
	b.Rule(chainOutput, wasTunnel, nft.Drop()) // an earlier rule has handled the packets that kept their port
	b.BaseChain(chainPrerouting, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest+1)
	// Without the first condition, the eBPF shortcut could not prove that bridged packets are unaffected.
	notBridged := nft.InputName.Compare(expr.CmpOpNeq, append([]byte(bridge), 0)...)
	b.Rule(chainPrerouting, notBridged, nft.Decrypted.Is(1), wasTunnel, nft.HasStatus(destinationNAT), nft.Drop())
}

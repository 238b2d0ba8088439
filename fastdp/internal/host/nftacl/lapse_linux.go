package nftacl

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// This file ends denied connections, such as those opened while another program had removed the rules.
// Such a connection has a conntrack entry if any other rule kept conntrack on. Without an entry,
// conntrack takes the sender of the next packet for the client.

// ConnectionOf returns the connection of a conntrack entry as the rules see it: after DNAT, and before SNAT.
func ConnectionOf(e *conntrack.Entry) allow.Connection {
	to := e.Reply.Source
	return allow.Connection{Source: e.Original.Source.Addr(), Destination: to.Addr(), Protocol: allow.Protocol(e.Original.Protocol), Port: to.Port()}
}

// AcceptEstablished adds the rules for the packets of known connections to a base chain. The packets of a connection
// in [Layout.Ended] take another chain, to which judge adds the rules for new connections. Such a connection carries
// no packets in either direction until the rules allow a packet from its client.
func (b Builder) AcceptEstablished(base string, judge func(chain string)) {
	b.Ended.Stop(b.Batch, base, judge)
	b.Rule(base, nft.Established(), nft.Accept())
}

// firstEphemeralPort is the start of Linux's default range of client ports.
const firstEphemeralPort = 32768

// DropReversed adds rules that drop a packet from the server of an unknown TCP connection, if a chain
// restricts the opposite direction. Otherwise the connection would be judged with its ends swapped. An
// allowed connection resumes with the client's next packet. Only the port tells the ends apart.
func (b Builder) DropReversed(bases ...string) {
	const chain = "reversed"
	b.Chain(chain)
	for _, ip := range versions {
		b.Rule(chain, IsSubject(ip, acl.Ingress, ip.Source), nft.Drop())
		b.Rule(chain, IsSubject(ip, acl.Egress, ip.Destination), nft.Drop())
	}
	for _, base := range bases {
		for _, match := range b.fromUnknownServer() {
			b.Rule(base, match, nft.Jump(chain))
		}
	}
}

// fromUnknownServer returns the matches for a packet that seems to be from the server of a TCP
// connection without a conntrack entry.
func (b Builder) fromUnknownServer() []nft.Expr {
	const flagsAt, syn = 13, 0x02
	ephemeral := binary.BigEndian.AppendUint16(nil, firstEphemeralPort)
	midstream := slices.Concat(nft.Protocol.Is(unix.IPPROTO_TCP), nft.Transport(flagsAt, 1).Masked(syn).Is(0))
	unknown := nft.InState(expr.CtStateBitNEW)
	matches := []nft.Expr{slices.Concat(midstream, nft.DestinationPort.Compare(expr.CmpOpGte, ephemeral...), unknown)}
	if b.DistrustLowPorts {
		matches = append(matches, slices.Concat(midstream, nft.Transport(0, 2).Compare(expr.CmpOpLt, ephemeral...), unknown))
	}
	return matches
}

package nftacl

import (
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// This file passes the denied packets of the subjects with Refuse to the [Log], whose reader answers them. The kernel's
// own reject statement cannot do that. It needs a route to the workload, which the host lacks for most networks, and
// the resets that it sends for bridged packets bypass the rules that release frames to a sealed port.

const (
	refuseChain  = "refuse"
	refusePrefix = "refuse" // of the log's messages

	// The limits on refused packets per second. Further packets are only dropped. The limit for each address
	// keeps one workload from using up the limit of the host.
	refusalsPerSubject, refusalsPerHost = 100, 2000
	// maxRefusing is more than the addresses on a bridge, which has at most 1,023 ports.
	maxRefusing = 1 << 16
)

func refusingSet(ip *nft.IP) string { return fmt.Sprint("refusing", ip.Version) }

// refusal adds the chain that drops a denied packet after asking for its refusal, if its sender is a subject with Refuse.
func (b Builder) refusal() {
	const answer, untranslate = "answer", "untranslate"
	b.Chain(untranslate)
	if b.Lists.canUntranslate() {
		for _, rule := range untranslation() {
			b.Rule(untranslate, rule)
		}
	}
	b.Chain(answer)
	b.Rule(answer, nft.HasStatus(conntrack.StatusDestinationNAT), nft.Jump(untranslate))
	b.Rule(answer, limit(refusalsPerHost), nft.Expr{&expr.Log{
		Key:   1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN | 1<<unix.NFTA_LOG_QTHRESHOLD,
		Group: b.LogGroup, Snaplen: snapshot, Data: []byte(refusePrefix), QThreshold: 1,
	}})

	// An invalid packet may belong to an allowed connection, which a refusal would end.
	kind := nft.Meta(expr.MetaKeyPKTTYPE, 1)
	answerable := slices.Concat(nft.InState(expr.CtStateBitNEW|expr.CtStateBitESTABLISHED), kind.Compare(expr.CmpOpNeq, unix.PACKET_BROADCAST))
	b.Chain(refuseChain)
	// A server that has just moved here may send before its newest connections have followed it.
	for _, match := range b.fromUnknownServer() {
		b.Rule(refuseChain, match, nft.Drop())
	}
	for _, ip := range versions {
		rates := fmt.Sprint("refusal-rates", ip.Version)
		b.Set(nftables.Set{Name: rates, KeyType: ip.Addr, Dynamic: true, HasTimeout: true, Timeout: time.Minute, Size: maxRefusing})
		b.Rule(refuseChain, ip.Only(), nft.In(refusingSet(ip), ip.Source), answerable, nft.Meter(rates, ip.Source, limit(refusalsPerSubject)), nft.Jump(answer))
	}
	b.Rule(refuseChain, nft.Drop())
}

// untranslation returns the rules that give a packet the destination that it had before the host's DNAT, because
// the sender accepts a refusal only for that destination.
func untranslation() (rules []nft.Expr) {
	write := func(value nft.Field, to expr.Payload) nft.Expr {
		to.OperationType, to.SourceRegister = expr.PayloadWrite, unix.NFT_REG_1
		return append(value.Load(unix.NFT_REG_1), &to)
	}
	for _, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP} {
		port := expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}
		rules = append(rules, slices.Concat(nft.Protocol.Is(protocol), write(nft.OriginalPort, port)))
	}
	addr4 := expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4, CsumType: expr.CsumTypeInet, CsumOffset: 10}
	addr6 := expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: 24, Len: 16}
	return append(rules,
		slices.Concat(nft.IPv4.Only(), write(nft.IPv4.OriginalDestination(), addr4)),
		slices.Concat(nft.IPv6.Only(), write(nft.IPv6.OriginalDestination(), addr6)))
}

// canUntranslate reports whether the kernel lets this process write rules that change packets.
func canUntranslate() bool {
	return !slices.ContainsFunc(untranslation(), func(rule nft.Expr) bool { return nft.Try(rule) != nil })
}

package nftacl

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// passed is the priority with which a chain of steps returns if it has not decided.
var passed = []byte{0, 1, 0, 1}

// addLink adds a chain that calls the steps of a tier, and continues with the next tier if they pass.
func (b Builder) addLink(c acl.Chain) {
	name, next := chainName(c.ID), nft.Return()
	if c.Next != 0 {
		next = nft.Goto(chainName(c.Next))
	}
	b.Chain(name)
	b.Rule(name, nft.Jump(chainName(c.Tier)))
	if c.Both {
		b.Rule(name, next)
		return
	}
	b.Rule(name, nft.Priority.Is(passed...), unclassified(), next)
}

// addSteps adds a chain for ordered rules, such as those of cluster policies. Its rules look up the sets of shared
// chains, which have no rules of their own:
//
//	jump namespace-ingress
//	th dport 53 meta priority . ip protocol . th dport @classes3 meta priority set 0 return     # Accept
//	meta priority . ip protocol . th dport @classes4 meta priority set PASSED return            # Pass
//	th dport 80-443 meta priority . ip protocol . th dport @classes5 goto deny-ingress
//	th dport 0-65535 meta priority set PASSED return
//	goto deny-ingress
func (b Builder) addSteps(c acl.Chain) {
	name, deny := chainName(c.ID), nft.Goto(DenyChain(c.Direction))
	pass := slices.Concat(nft.SetMeta(expr.MetaKeyPRIORITY, nft.Value(passed...)), nft.Return())
	b.Chain(name)
	ip := nft.IPv4
	if c.IPv6 {
		ip = nft.IPv6
		b.Rule(name, hiddenProtocol(), deny)
	}
	order, classified := slices.Clone(groupings), false // the priority holds the class in order[0]
	for _, s := range c.Steps {
		verdict := deny
		switch s.Action {
		case acl.Accept:
			verdict = slices.Concat(unclassified(), nft.Return())
		case acl.Pass:
			verdict = pass
		}
		ports := inPorts(s.Match.FirstPort, s.Match.LastPort)
		if hasBlocks(s.Match, ip) {
			b.lookUp(name, ip, ports, blocksSet(s.Match.ID, ip), []nft.Field{other(ip, c.Direction)}, verdict)
		}
		for _, g := range slices.Clone(order) {
			if !s.Match.Groupings[g] {
				continue
			}
			if g != order[0] {
				slices.Reverse(order)
				classified = false
			}
			if !classified {
				b.Rule(name, nft.Jump(b.classifyChain(c.Direction, g)))
				classified = true
			}
			b.lookUp(name, ip, ports, classesSet(s.Match.ID), []nft.Field{nft.Priority}, verdict)
		}
	}
	// A packet that is too short to have a port matches no set, not even a rule that denies all
	// traffic. It must not be mistaken for a packet that no rule is about.
	b.Rule(name, inPorts(0, math.MaxUint16), pass)
	b.Rule(name, deny)
}

// inPorts matches an inclusive range of destination ports.
func inPorts(first, last uint16) nft.Expr {
	if first == last { // nft cannot load a range with equal ends
		return nft.DestinationPort.Is16(first)
	}
	return nft.DestinationPort.Between(binary.BigEndian.AppendUint16(nil, first), binary.BigEndian.AppendUint16(nil, last))
}

// hiddenProtocol matches IPv6 packets whose protocol may be hidden from lookUp: extension headers may
// follow the header, and conntrack has no entry. Such a packet could evade a Deny rule for its port.
func hiddenProtocol() nft.Expr {
	e := slices.Concat(nft.InState(expr.CtStateBitINVALID), nft.IPv6.Only())
	for _, p := range []allow.Protocol{allow.TCP, allow.UDP, allow.SCTP} {
		e = append(e, protocols[nft.IPv6][0].Compare(expr.CmpOpNeq, byte(p))...)
	}
	return e
}

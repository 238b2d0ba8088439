package firewall

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Rules in a table of iptables must have exactly the expressions that iptables-nft creates for the same rule. If it finds any
// other expression, for instance that of nftables for the connection state, it reports the table as incompatible and does not
// list it. After iptables-save and iptables-restore, a rule is still the same, except that its comment is an expression.

// filterFamily is the address family of the tables of iptables, and of Weave Net's rules.
const filterFamily = nftables.TableFamilyIPv4

// compile converts a rule to nftables expressions. In a table of the inet family, bothVersions must be set.
func (r rule) compile(bothVersions bool) nft.Expr {
	list := slices.Concat(r.in.compile(nft.InputName), r.out.compile(nft.OutputName))
	ip := ipVersion(r.version())
	if bothVersions && r.version() != 0 {
		list = append(list, ip.Only()...)
	}
	if r.from.prefix.Bits() > 0 {
		list = append(list, nft.From(operator(r.from.negated), r.from.prefix)...)
	}
	if r.to.prefix.Bits() > 0 {
		list = append(list, nft.To(operator(r.to.negated), r.to.prefix)...)
	}
	list = append(list, r.fromWorkload.compile()...)
	if r.toSet != nil {
		list = append(list, nft.In(r.toSet.name, ip.Destination)...)
	}
	if r.protocol != 0 {
		list = append(list, nft.Protocol.Is(byte(r.protocol))...)
	}
	if r.port != 0 {
		list = append(list, nft.DestinationPort.Is16(r.port)...)
	}
	return slices.Concat(list, r.state.compile(), nft.Count(), r.verdict.compile(r.chain))
}

// isSupported reports whether the kernel evaluates the rule correctly. Before Linux 5.5, routed packets
// have no input device after routing either, so they would count as bridged and lose their masquerading.
func (r rule) isSupported() bool { return r.state != bridged || prereq.LinuxAtLeast(5, 5) }

func operator(negated bool) expr.CmpOp {
	if negated {
		return expr.CmpOpNeq
	}
	return expr.CmpOpEq
}

func (l link) compile(name nft.Field) nft.Expr {
	switch {
	case l.name == "":
		return nil
	case l.isPrefix:
		return name.Compare(operator(l.negated), []byte(l.name)...)
	}
	return name.Compare(operator(l.negated), append([]byte(l.name), 0)...)
}

func (s state) compile() nft.Expr {
	const syn, ack = 0x02, 0x10
	tcpFlags := nft.Transport(13, 1)
	firstEphemeral := binary.BigEndian.AppendUint16(nil, 32768) // Linux takes the ports of clients from this number upwards

	switch s {
	case established: // only for the chain of iptables; see withoutXtables
		info := &xt.ConntrackMtinfo3{}
		info.MatchFlags, info.StateMask = uint16(xt.ConntrackState), uint16(expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
		return nft.Expr{&expr.Match{Name: "conntrack", Rev: 3, Info: info}}
	case reply:
		return nft.Reply()
	case related:
		return nft.InState(expr.CtStateBitRELATED)
	case published:
		return nft.HasStatus(conntrack.StatusDestinationNAT | conntrack.StatusExpected)
	case unpublished:
		return nft.LacksStatus(conntrack.StatusDestinationNAT | conntrack.StatusExpected)
	case resumedByServer:
		// Only the ports tell the ends apart.
		return slices.Concat(tcpFlags.Masked(syn).Is(0), nft.SourcePort.Compare(expr.CmpOpLt, firstEphemeral...),
			nft.DestinationPort.Compare(expr.CmpOpGte, firstEphemeral...), nft.InState(expr.CtStateBitNEW))
	case bridged:
		// The physdev match would need further modules, and would load br_netfilter. A routed packet has an
		// input device at this hook, and the host's own packets have no link-layer header yet. Only a
		// bridged frame has the header without the device. Loading from a missing header ends the rule.
		noInput := nft.Meta(expr.MetaKeyIIF, 4).Is(0, 0, 0, 0)
		hasHeader := nft.Link(0, 1).Compare(expr.CmpOpGte, 0)
		return slices.Concat(noInput, hasHeader, nft.LacksStatus(conntrack.StatusDestinationNAT))
	case opening:
		return tcpFlags.Masked(ack).Is(0)
	case fromClientPort:
		return nft.SourcePort.Compare(expr.CmpOpGte, firstEphemeral...)
	case toGroup:
		return nft.Meta(expr.MetaKeyPKTTYPE, 1).Is(unix.PACKET_MULTICAST)
	}
	return nil
}

func (v verdict) compile(chain string) nft.Expr {
	switch v {
	case goBack:
		return nft.Return()
	case drop:
		return nft.Expr{&expr.Verdict{Kind: expr.VerdictDrop}} // nft.Drop would add a second counter
	case reject: // iptables cannot list this expression
		return nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_ADMIN_PROHIBITED}}
	case reset:
		return nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}
	case masquerade:
		return nft.Expr{&expr.Masq{}}
	case jump:
		return nft.Jump(chain)
	case goTo:
		return nft.Goto(chain)
	case record:
		return nft.Jump(refusedChain)
	}
	return nft.Accept()
}

// identity returns a string that is equal for equal rules: the encoded expressions, without counters and comments.
func identity(list []expr.Any) string {
	var all []byte
	for _, e := range list {
		if _, counter := e.(*expr.Counter); counter || comment(e) != "" {
			continue
		}
		b, err := expr.Marshal(byte(filterFamily), e)
		if err != nil {
			return err.Error() // all of our rules can be encoded, so the rule belongs to another program
		}
		all = append(all, b...)
	}
	return string(all)
}

// comment returns the text of a comment expression of iptables, "" for other expressions.
func comment(e expr.Any) string {
	if m, ok := e.(*expr.Match); ok && m.Name == "comment" {
		if c, ok := m.Info.(*xt.Comment); ok {
			return string(*c)
		}
	}
	return ""
}

// markPrefix is the prefix of the comments of our rules, for all bridges.
const markPrefix = "overweave "

// mark returns the comment that identifies our rules for a bridge, and its encoding in a rule.
func mark(bridge string) (text string, data []byte) {
	text = markPrefix + bridge
	return text, userdata.AppendString(nil, userdata.TypeComment, text)
}

// marked reports whether a rule has our mark for a bridge.
func marked(r *nftables.Rule, bridge string) bool {
	text, data := mark(bridge)
	return bytes.Equal(r.UserData, data) || slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { return comment(e) == text })
}

// markedForAny reports whether a rule has our mark for any bridge.
func markedForAny(r *nftables.Rule) bool {
	return bytes.Contains(r.UserData, []byte(markPrefix)) ||
		slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { return strings.HasPrefix(comment(e), markPrefix) })
}

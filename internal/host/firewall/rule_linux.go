package firewall

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
)

// Rules in a table of iptables must have exactly the expressions that iptables-nft creates for the same rule. If it finds any
// other expression, for instance that of nftables for the connection state, it reports the table as incompatible and does not
// list it. After iptables-save and iptables-restore, a rule is still the same, except that its comment is an expression.

// filterFamily is the address family of the tables of iptables, and of Weave Net's rules.
const filterFamily = nftables.TableFamilyIPv4

// compile converts a rule in the syntax of iptables to expressions of nftables.
func compile(rule string) (list nft.Expr) {
	for words := strings.Split(rule, " "); len(words) > 0; words = words[2:] {
		op := expr.CmpOpEq
		if words[0] == "!" {
			op, words = expr.CmpOpNeq, words[1:]
		}
		list = append(list, option(words[0], op, words[1])...)
	}
	return list
}

// option compiles one option of a rule. The values were formatted by this package, so they are valid.
func option(name string, op expr.CmpOp, value string) nft.Expr {
	switch name {
	case "-i":
		return nft.InputName.Compare(op, append([]byte(value), 0)...)
	case "-o":
		return nft.OutputName.Compare(op, append([]byte(value), 0)...)
	case "-s":
		return nft.From(op, netip.MustParsePrefix(value))
	case "-d":
		return nft.To(op, netip.MustParsePrefix(value))
	case "--ctstate":
		info := &xt.ConntrackMtinfo3{}
		info.MatchFlags, info.StateMask = uint16(xt.ConntrackState), 1<<1|1<<2 // ESTABLISHED, RELATED
		return nft.Expr{&expr.Match{Name: "conntrack", Rev: 3, Info: info}}
	case "-j":
		targets := map[string]nft.Expr{"ACCEPT": nft.Accept(), "RETURN": nft.Return(), "MASQUERADE": {&expr.Masq{}}, "DROP": {&expr.Verdict{Kind: expr.VerdictDrop}}}
		targets["REJECT"] = nft.Expr{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_ADMIN_PROHIBITED}} // not for iptables
		return append(nft.Count(), targets[value]...)

	// The remaining options are for our own tables, which iptables does not read.
	case "-p":
		return nft.Protocol.Is(map[string]byte{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}[value])
	case "--dport":
		port, _ := strconv.ParseUint(value, 10, 16)
		return nft.DestinationPort.Is16(uint16(port))
	case "--dset": // the destination address is in a set
		return nft.In(value, nft.IPv4.Destination)
	case "--dset6":
		return nft.In(value, nft.IPv6.Destination)
	case "--sset": // likewise for the source address
		return nft.In(value, nft.IPv4.Source)
	case "--sset6":
		return nft.In(value, nft.IPv6.Source)
	case "--ip":
		return map[string]*nft.IP{"4": nft.IPv4, "6": nft.IPv6}[value].Only()
	case "--ct":
		return nft.Established()
	case "--ctstatus":
		const destinationNAT = 0x20 // IPS_DST_NAT, the only value that the rules use
		return nft.Conntrack(expr.CtKeySTATUS, 4).Masked(binary.NativeEndian.AppendUint32(nil, destinationNAT)...).Compare(expr.CmpOpNeq, 0, 0, 0, 0)
	case "--ctdir":
		return nft.Conntrack(expr.CtKeyDIRECTION, 1).Is(1) // IP_CT_DIR_REPLY, the only value that the rules use
	}
	return nil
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
			return err.Error() // our rules can be encoded, so this one belongs to another program and equals none
		}
		all = append(all, b...)
	}
	return string(all)
}

// identityOf returns the identity of a rule in the syntax of iptables.
func identityOf(rule string) string { return identity(compile(rule)) }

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

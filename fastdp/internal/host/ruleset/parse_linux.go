package ruleset

import (
	"errors"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// The rules are decoded here because package github.com/google/nftables silently omits the
// expressions that it does not know, such as tproxy and dup. Those must fail the proof.

const headerLen = 4 // struct nfgenmsg, which starts with the family

var errMalformed = errors.New("malformed nftables message")

// attributes are netlink attributes. Missing and malformed attributes read as zero.
type attributes struct{ nlmsg.Value }

func (a attributes) has(kind uint16) bool          { return a.Get(kind) != nil }
func (a attributes) nested(kind uint16) attributes { return attributes{a.Get(kind)} }
func (a attributes) data(kind uint16) []byte       { return a.Get(kind).Get(unix.NFTA_DATA_VALUE) }
func (a attributes) string(kind uint16) string     { return a.Get(kind).Text() }
func (a attributes) uint32(kind uint16) uint32     { return uint32(a.Get(kind).Number()) }

type expression struct {
	name string
	attributes
}

// target returns the name of a target of iptables, or "" for other expressions.
func (e expression) target() string {
	if e.name != "target" {
		return ""
	}
	return e.string(unix.NFTA_TARGET_NAME)
}

// parse decodes the dumps of all chains and all rules.
func parse(chains, rules []netlink.Message) (*Ruleset, error) {
	r := &Ruleset{byName: map[Chain]*chain{}}
	for _, m := range chains {
		if len(m.Data) < headerLen {
			return nil, errMalformed
		}
		c := parseChain(m.Data)
		r.chains, r.byName[c.Chain] = append(r.chains, c), c
	}
	for _, m := range rules {
		if len(m.Data) < headerLen {
			return nil, errMalformed
		}
		a := attributes{m.Data[headerLen:]}
		c := r.byName[Chain{m.Data[0], a.string(unix.NFTA_RULE_TABLE), a.string(unix.NFTA_RULE_CHAIN)}]
		if c == nil {
			return nil, errMalformed
		}
		c.rules = append(c.rules, parseRule(a))
	}
	return r, nil
}

// parseChain decodes a message that is at least headerLen long.
func parseChain(data []byte) *chain {
	a := attributes{data[headerLen:]}
	hook := a.nested(unix.NFTA_CHAIN_HOOK)
	return &chain{
		Chain: Chain{data[0], a.string(unix.NFTA_CHAIN_TABLE), a.string(unix.NFTA_CHAIN_NAME)},
		base:  a.has(unix.NFTA_CHAIN_HOOK), hook: hook.uint32(unix.NFTA_HOOK_HOOKNUM), priority: int32(hook.uint32(unix.NFTA_HOOK_PRIORITY)),
		nat: a.string(unix.NFTA_CHAIN_TYPE) == "nat", drops: a.uint32(unix.NFTA_CHAIN_POLICY) != verdictAccept,
	}
}

func parseRule(a attributes) (rule []expression) {
	for _, e := range a.Get(unix.NFTA_RULE_EXPRESSIONS).All() {
		rule = append(rule, expression{e.Get(unix.NFTA_EXPR_NAME).Text(), attributes{e.Get(unix.NFTA_EXPR_DATA)}})
	}
	return rule
}

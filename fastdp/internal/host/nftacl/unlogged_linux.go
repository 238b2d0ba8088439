package nftacl

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// Unlogged counts the denied packets above the log's rate, in a table and in the tables that it has replaced.
type Unlogged struct {
	Total    uint64
	counters [2]uint64 // the latest readings, by direction
}

// Replaced notes that the table's counters start from zero again.
func (u *Unlogged) Replaced() { clear(u.counters[:]) }

// Read reads the counter of the last rule in each direction's deny chain. It ignores errors, because an unreadable
// counter is no reason to replace the rules.
func (u *Unlogged) Read(rulesOf func(chain string) ([]*nftables.Rule, error)) {
	for _, dir := range []acl.Direction{acl.Ingress, acl.Egress} {
		rules, err := rulesOf(DenyChain(dir))
		if err != nil || len(rules) == 0 {
			continue
		}
		for _, e := range rules[len(rules)-1].Exprs {
			if c, ok := e.(*expr.Counter); ok {
				u.Total += c.Packets - min(c.Packets, u.counters[dir]) // an operator may reset the counter
				u.counters[dir] = c.Packets
			}
		}
	}
}

package nft

import (
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// size is what a table should contain.
type size struct {
	chains   int
	subjects map[string]int // elements by map
}

func (s *size) apply(u policy.Update) {
	if u.Reset || s.subjects == nil {
		*s = size{subjects: map[string]int{}}
	}
	s.chains += len(u.AddedChains) - len(u.RemovedChains)
	for _, a := range u.AddedSubjects {
		s.subjects[subjectsMap(a.Direction, familyOf(a.Addr))]++
	}
	for _, r := range u.RemovedSubjects {
		s.subjects[subjectsMap(r.Direction, familyOf(r.Addr))]--
	}
}

// Check returns an error if another program has removed rules, or has removed all isolated pods of
// a direction. After an error, the next update must be a reset. Check is cheap because it does not
// compare every set element.
func (f *Filter) Check() error {
	return f.cfg.commit(func(conn *nftables.Conn) error {
		chains, err := conn.ListChainsOfTableFamily(f.table.Family)
		if err != nil {
			return err
		}
		found := 0
		for _, c := range chains {
			if c.Table.Name == f.table.Name {
				found++
			}
		}
		if want := f.size.chains + baseChains; found != want {
			return fmt.Errorf("%d chains instead of %d", found, want)
		}
		rules, err := conn.GetRules(f.table, &nftables.Chain{Name: forwardChain, Table: f.table})
		if err != nil {
			return err
		}
		if len(rules) != forwardRules {
			return fmt.Errorf("%d rules instead of %d in the chain %s", len(rules), forwardRules, forwardChain)
		}
		for name, want := range f.size.subjects {
			elements, err := conn.GetSetElements(&nftables.Set{Table: f.table, Name: name})
			if err != nil {
				return err
			}
			if len(elements) != want {
				return fmt.Errorf("%d elements instead of %d in the map %s", len(elements), want, name)
			}
		}
		f.countUnlogged(conn)
		return nil
	})
}

// Unlogged returns the number of packets that were denied but not logged, because they exceeded the
// log's rate limit. [Filter.Check] updates the number.
func (f *Filter) Unlogged() uint64 { return f.unlogged }

// countUnlogged reads the counter of the last rule in each direction's deny chain. It ignores errors,
// because an unreadable counter is no reason to replace the rules.
func (f *Filter) countUnlogged(conn *nftables.Conn) {
	for _, dir := range directions {
		rules, err := conn.GetRules(f.table, &nftables.Chain{Name: denyChain(dir), Table: f.table})
		if err != nil || len(rules) == 0 {
			continue
		}
		for _, e := range rules[len(rules)-1].Exprs {
			if c, ok := e.(*expr.Counter); ok {
				f.unlogged += c.Packets - min(c.Packets, f.counters[dir]) // an operator may reset the counter
				f.counters[dir] = c.Packets
			}
		}
	}
}

package lists

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// rules is the sum of all updates since the last reset. The gate restores its table from this copy, because
// compiling the rules again would renumber the chains to which the caller's next update refers.
type rules struct {
	subjects map[acl.Subject]acl.Subject // the keys have no chain
	members  map[acl.Member]bool
	chains   []acl.Chain            // each chain follows the chains that it refers to
	entries  map[uint32][]acl.Entry // by chain
}

func newRules() rules {
	return rules{subjects: map[acl.Subject]acl.Subject{}, members: map[acl.Member]bool{}, entries: map[uint32][]acl.Entry{}}
}

func keyOf(s acl.Subject) acl.Subject {
	s.Chain = 0
	return s
}

func (r *rules) apply(u acl.Update) {
	if u.Reset {
		*r = newRules()
	}
	for _, s := range u.RemovedSubjects {
		delete(r.subjects, keyOf(s))
	}
	for _, m := range u.RemovedMembers {
		delete(r.members, m)
	}
	removed := map[uint32]bool{}
	for _, c := range u.RemovedChains {
		removed[c.ID] = true
		delete(r.entries, c.ID)
	}
	r.chains = slices.DeleteFunc(r.chains, func(c acl.Chain) bool { return removed[c.ID] })

	r.chains = append(r.chains, u.AddedChains...)
	for _, e := range u.AddedEntries {
		r.entries[e.Chain] = append(r.entries[e.Chain], e)
	}
	for _, m := range u.AddedMembers {
		r.members[m] = true
	}
	for _, s := range u.AddedSubjects {
		r.subjects[keyOf(s)] = s
	}
}

// all returns a reset with all rules. It is valid until the next call of apply.
func (r *rules) all() acl.Update {
	u := acl.Update{
		Reset:         true,
		AddedSubjects: slices.Collect(maps.Values(r.subjects)),
		AddedMembers:  slices.Collect(maps.Keys(r.members)),
		AddedChains:   r.chains,
	}
	for _, c := range r.chains {
		u.AddedEntries = append(u.AddedEntries, r.entries[c.ID]...)
	}
	return u
}

// judges reports whether a workload has addresses, and each of them has a chain for a direction.
func (r *rules) judges(addrs []netip.Addr, dir acl.Direction) bool {
	for _, addr := range addrs {
		if _, found := r.subjects[acl.Subject{Addr: addr, Direction: dir}]; !found {
			return false
		}
	}
	return len(addrs) > 0
}

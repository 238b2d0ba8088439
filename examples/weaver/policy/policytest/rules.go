package policytest

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// Rules simulates a packet filter, and rejects updates that the kernel would reject.
type Rules struct {
	chains   map[uint32]acl.Chain
	entries  map[acl.Entry]bool
	members  map[acl.Member]uint32  // with Class 0
	subjects map[acl.Subject]uint32 // with Chain 0
}

// Apply applies an update.
func (r *Rules) Apply(u acl.Update) error {
	if u.Reset || r.chains == nil {
		*r = Rules{map[uint32]acl.Chain{}, map[acl.Entry]bool{}, map[acl.Member]uint32{}, map[acl.Subject]uint32{}}
	}
	for _, s := range u.RemovedSubjects {
		key := acl.Subject{Addr: s.Addr, Direction: s.Direction, ToNode: s.ToNode}
		if r.subjects[key] != s.Chain {
			return fmt.Errorf("removed subject %v has chain %d", s, r.subjects[key])
		}
		delete(r.subjects, key)
	}
	for _, m := range u.RemovedMembers {
		key := acl.Member{Addr: m.Addr, Grouping: m.Grouping}
		if r.members[key] != m.Class {
			return fmt.Errorf("removed member %v has class %d", m, r.members[key])
		}
		delete(r.members, key)
	}
	for _, c := range u.RemovedChains {
		id := c.ID
		if _, ok := r.chains[id]; !ok {
			return fmt.Errorf("removed chain %d does not exist", id)
		}
		delete(r.chains, id)
		for _, other := range r.chains {
			if slices.Contains(uses(other), id) {
				return fmt.Errorf("removed chain %d is used by chain %d", id, other.ID)
			}
		}
		for e := range r.entries {
			if e.Chain == id {
				delete(r.entries, e)
			}
		}
	}
	return r.add(u)
}

func (r *Rules) add(u acl.Update) error {
	for _, c := range u.AddedChains {
		if _, ok := r.chains[c.ID]; ok {
			return fmt.Errorf("added chain %d exists", c.ID)
		}
		for _, id := range uses(c) {
			if _, ok := r.chains[id]; !ok {
				return fmt.Errorf("added chain %d uses the missing chain %d", c.ID, id)
			}
		}
		for i, b := range c.Blocks {
			for _, other := range c.Blocks[:i] {
				if !b.Last.Less(other.First) && !other.Last.Less(b.First) && overlap(b.Ports, other.Ports) {
					return fmt.Errorf("blocks %v and %v of chain %d overlap", b, other, c.ID)
				}
			}
		}
		r.chains[c.ID] = c
	}
	for _, e := range u.AddedEntries {
		if _, ok := r.chains[e.Chain]; !ok {
			return fmt.Errorf("added entry %v has no chain", e)
		}
		for other := range r.entries {
			if e.Chain == other.Chain && e.Class == other.Class && overlap(e.Ports, other.Ports) {
				return fmt.Errorf("added entry %v overlaps with %v", e, other)
			}
		}
		r.entries[e] = true
	}
	for _, m := range u.AddedMembers {
		key := acl.Member{Addr: m.Addr, Grouping: m.Grouping}
		if _, ok := r.members[key]; ok {
			return fmt.Errorf("added member %v exists", m)
		}
		r.members[key] = m.Class
	}
	for _, s := range u.AddedSubjects {
		key := acl.Subject{Addr: s.Addr, Direction: s.Direction, ToNode: s.ToNode}
		if _, ok := r.subjects[key]; ok {
			return fmt.Errorf("added subject %v exists", s)
		}
		r.subjects[key] = s.Chain
	}
	for s, id := range r.subjects {
		if _, ok := r.chains[id]; !ok {
			return fmt.Errorf("subject %v has the removed chain %d", s, id)
		}
	}
	return nil
}

// uses returns the IDs of the chains that a chain refers to.
func uses(c acl.Chain) (ids []uint32) {
	for _, s := range c.Steps {
		ids = append(ids, s.Match.ID)
	}
	return slices.DeleteFunc(append(ids, c.Tier, c.Next), func(id uint32) bool { return id == 0 })
}

func overlap(a, b acl.PortRange) bool {
	return (a.Protocol == b.Protocol || a.Protocol == 0 || b.Protocol == 0) &&
		a.First <= b.Last && b.First <= a.Last
}

// Denies reports whether the rules deny a connection in a direction.
func (r *Rules) Denies(dir policy.Direction, c policy.Connection) bool {
	subject, other := c.Destination, c.Source
	if dir == policy.Egress {
		subject, other = other, subject
	}
	return subject != other && r.denies(r.subjects[acl.Subject{Addr: subject, Direction: acl.Direction(dir)}], other, c)
}

// DeniesToNode reports whether the rules deny a connection from a pod to the host itself.
func (r *Rules) DeniesToNode(c policy.Connection) bool {
	return r.denies(r.subjects[acl.Subject{Addr: c.Source, Direction: acl.Egress, ToNode: true}], c.Destination, c)
}

func (r *Rules) denies(id uint32, other netip.Addr, c policy.Connection) bool {
	chain := r.chains[id]
	if chain.Tier == 0 {
		return id != 0 && !r.matches(id, other, c)
	}
	if chain.Both {
		return r.denies(chain.Tier, other, c) || r.denies(chain.Next, other, c)
	}
	steps := r.chains[chain.Tier].Steps
	i := slices.IndexFunc(steps, func(s acl.Step) bool {
		return s.Match.FirstPort <= c.Port && c.Port <= s.Match.LastPort && r.matches(s.Match.ID, other, c)
	})
	if i < 0 || steps[i].Action == acl.Pass {
		return r.denies(chain.Next, other, c)
	}
	return steps[i].Action != acl.Accept
}

// matches reports whether a chain has a block or an entry for the other end of a connection.
func (r *Rules) matches(id uint32, other netip.Addr, c policy.Connection) bool {
	port := acl.PortRange{Protocol: allow.Protocol(c.Protocol), First: c.Port, Last: c.Port}
	for _, b := range r.chains[id].Blocks {
		if !other.Less(b.First) && !b.Last.Less(other) && overlap(b.Ports, port) {
			return true
		}
	}
	for e := range r.entries {
		for _, g := range []acl.Grouping{policy.ByNamespace, policy.ByPod} {
			if e.Chain == id && e.Class == r.members[acl.Member{Addr: other, Grouping: g}] && overlap(e.Ports, port) {
				return true
			}
		}
	}
	return false
}

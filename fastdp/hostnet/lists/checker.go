package lists

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// A checker refuses the updates that the kernel would accept, but that would not restrict what they seem to
// restrict. The zero value expects a reset.
type checker struct {
	subjects map[acl.Subject]uint32 // the chain of each subject; the keys have no chain
	chains   map[uint32]acl.Chain
}

// admit checks the next update. After an error, it expects a reset.
func (c *checker) admit(u acl.Update) error {
	err := cmp.Or(checkSupported(u), checkValues(u), c.follow(u))
	if err != nil {
		*c = checker{}
	}
	return err
}

// follow records an update, and returns an error if that leaves a reference to a missing chain. The rules
// find chains by lookups, and accept a connection if such a lookup fails.
func (c *checker) follow(u acl.Update) error {
	if u.Reset {
		c.subjects = map[acl.Subject]uint32{}
		c.chains = map[uint32]acl.Chain{}
	}
	if c.chains == nil {
		return errors.New("apply an update: the first update, and the update after an error, must be a reset")
	}

	for _, s := range u.RemovedSubjects {
		delete(c.subjects, keyOf(s))
	}
	for _, chain := range u.RemovedChains {
		delete(c.chains, chain.ID)
	}
	for _, chain := range u.AddedChains {
		c.chains[chain.ID] = chain
	}
	for _, s := range u.AddedSubjects {
		c.subjects[keyOf(s)] = s.Chain
	}

	for s, id := range c.subjects {
		if _, exists := c.chains[id]; !exists {
			return fmt.Errorf("apply subject %s: chain %d does not exist", s.Addr, id)
		}
	}
	for _, chain := range c.chains {
		for _, id := range [...]uint32{chain.Tier, chain.Next} {
			if _, exists := c.chains[id]; id != 0 && !exists {
				return fmt.Errorf("apply chain %d: chain %d does not exist", chain.ID, id)
			}
		}
	}
	return nil
}

func checkValues(u acl.Update) error {
	for _, s := range u.AddedSubjects {
		if err := checkAddr(s.Addr); err != nil {
			return fmt.Errorf("apply subject %s: %w", s.Addr, err)
		}
	}

	for _, m := range slices.Concat(u.RemovedMembers, u.AddedMembers) {
		if err := checkAddr(m.Addr); err != nil {
			return fmt.Errorf("apply member %s: %w", m.Addr, err)
		}
		if m.Grouping > 1 {
			return fmt.Errorf("apply member %s: grouping %d is neither 0 nor 1", m.Addr, m.Grouping)
		}
	}
	return nil
}

// checkAddr refuses the addresses that no packet has.
func checkAddr(addr netip.Addr) error {
	switch {
	case !addr.IsValid():
		return errors.New("missing address")
	case addr.Is4In6():
		return errors.New("IPv4-mapped address; call Unmap")
	}
	return nil
}

// checkSupported refuses the parts of an update that only the tables of a node's access rules
// implement. Our tables would ignore some of those parts, and fail on the others.
func checkSupported(u acl.Update) error {
	refuses := func(s acl.Subject) bool { return s.Refuse }
	if slices.ContainsFunc(u.AddedSubjects, refuses) {
		return fmt.Errorf("apply a subject with Refuse: %w", errors.ErrUnsupported)
	}

	hasFixedClass := func(e acl.Entry) bool { return e.Class == acl.InternetClass || e.Class == acl.HostClass }
	if u.Internet != nil || slices.ContainsFunc(u.AddedEntries, hasFixedClass) {
		return fmt.Errorf("apply rules for InternetClass or HostClass: %w", errors.ErrUnsupported)
	}
	return nil
}

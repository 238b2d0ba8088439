package attach

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// check refuses a request that conflicts with other workloads or with the host, before anything changes.
// [workload.Next] cannot do that, because it sees only one record.
func (c *change) check() error {
	m, prev, next := c.m, c.prev, c.next
	restore, _ := c.intent.(workload.Restore)
	request, isRequest := c.request()

	if _, isEdit := c.intent.(workload.Edit); isEdit {
		return m.checkRules(prev, next, false)
	}

	_, isEndpoint := c.intent.(workload.Endpoint)
	if next.CutOff && (isRequest || isEndpoint) {
		return fmt.Errorf("%s is cut off from network %s: %w", next.ID, next.Network, cmp.Or(m.checkNetwork(next), network.ErrNotFound))
	}

	if next.IsHost() || !(isRequest || restore.Claim) {
		return nil
	}

	if other, taken := m.OfPort(next.Port); taken && other != next.ID {
		return m.portTakenError(next, other)
	}

	if !prev.Phase.Exists() && request.Source == nil {
		if err := m.checkSetAside(next); err != nil {
			return err
		}
	}
	if !isRequest {
		return nil
	}

	if request.TAP && request.MAC != "" && request.MAC != prev.MAC {
		if err := m.checkUniqueMAC(next.ID, request.MAC); err != nil {
			return err
		}
	}

	if next.Existing {
		if err := m.cfg.Host.CheckExisting(next.Port); err != nil {
			return err
		}
	}

	resumes := request.Source != nil || (prev.Keep && prev.Phase == workload.Unplugged)
	if resumes {
		if err := m.checkVacant(next); err != nil {
			return err
		}
	}
	return m.checkRules(prev, next, !request.Found)
}

func (m *Manager) portTakenError(att workload.Record, other string) error {
	if att.Existing {
		return fmt.Errorf("the device %s belongs to %s; detach that guest first", att.Port, other)
	}
	return fmt.Errorf("%s and %s would have the same interface name on the host; choose another ID with %s",
		att.ID, other, m.cfg.Terms.Of(nodeext.TermID))
}

// checkSetAside refuses a new workload that lacks a list which a former peer of this host has for the ID.
// After a restore on other hardware, a guest would otherwise start unprotected.
func (m *Manager) checkSetAside(att workload.Record) error {
	peers, err := m.cfg.Store.FormerPeers()
	for _, former := range peers {
		kept := former.Attachment(att.ID)
		opensInbound := kept.AllowFrom != nil && att.AllowFrom == nil
		opensOutbound := kept.AllowTo != nil && att.AllowTo == nil

		if kept.Keep && (opensInbound || opensOutbound) {
			return fmt.Errorf("the access rules of %s are set aside in %s; repeat them, or stop the daemon and %s %s",
				att.ID, m.cfg.Store.SetAsideFile(), m.cfg.Terms.Of(nodeext.TermSetName), former.Name)
		}
	}
	return err
}

// checkVacant returns an error if another workload on this host has an address of a workload that resumes.
// A station or Weave Net does not know that the addresses are reserved, and may have given them away.
func (m *Manager) checkVacant(att workload.Record) error {
	// The next record lacks an address that the allocator has given to somebody else.
	for _, addr := range slices.Concat(att.Addresses, m.record(att.ID).Addresses) {
		for _, other := range m.WithAddress(addr.Addr()) {
			if other.ID != att.ID {
				return fmt.Errorf("%w: %s has the address %s of %s", ipam.ErrConflict, other.ID, addr.Addr(), att.ID)
			}
		}
	}
	return nil
}

// checkRules refuses access rules that could not hold.
//
// Unless the device is new, it checks only the added rules. Otherwise a workload could prevent the
// tightening of its list, for example by creating a TAP device. The workload's repair job reports that instead.
func (m *Manager) checkRules(before, next workload.Record, newDevice bool) error {
	if newDevice {
		before = workload.Record{}
	}

	added := next
	added.AllowFrom = addedRules(before.AllowFrom, next.AllowFrom)
	added.AllowTo = addedRules(before.AllowTo, next.AllowTo)
	if err := m.cfg.Rules.Check(added); err != nil {
		return err
	}

	if newDevice || (before.AllowTo == nil && next.AllowTo != nil) {
		return m.checkExits(next)
	}
	return nil
}

// addedRules returns a list without the rules that its predecessor had. Either list may be nil.
func addedRules(before, next *allow.List) *allow.List {
	if before == nil || next == nil {
		return next
	}
	added := *next
	added.Rules = slices.DeleteFunc(slices.Clone(next.Rules), func(r allow.Rule) bool { return slices.Contains(before.Rules, r) })
	return &added
}

// checkExits returns an error if an outbound list in a workload's namespace could be bypassed via another interface.
func (m *Manager) checkExits(att workload.Record) error {
	if att.TAP || att.Namespace.IsZero() {
		return nil
	}
	restricted, open := []string{att.Port}, []string(nil)
	for _, other := range m.Siblings(att) {
		switch {
		case other.AllowTo == nil:
			open = append(open, other.Interface)
		case att.AllowTo == nil:
			return bypassError(other.ID, att.Interface)
		default:
			restricted = append(restricted, other.Port)
		}
	}
	if att.AllowTo == nil || m.machine.Gone(att.Ref()) {
		return nil
	}
	if len(open) > 0 {
		return bypassError(att.ID, open...)
	}
	exits, err := m.machine.Exits(att.Path(), restricted)
	if len(exits) > 0 {
		return bypassError(att.ID, exits...)
	} else if err != nil && !m.machine.Gone(att.Ref()) {
		return fmt.Errorf("look for other interfaces of %s: %w", att.ID, err)
	}
	return nil
}

func bypassError(id string, interfaces ...string) error {
	return fmt.Errorf("%w: %s could bypass its allow-to list via its interface %s; give it no other network, or attach each interface with a list",
		workload.ErrUnsupported, id, strings.Join(interfaces, ", "))
}

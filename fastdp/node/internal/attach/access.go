package attach

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/store"
)

// checkRules refuses a request whose access rules could not hold, before anything is allocated for it.
//
// For an interface that exists, it checks only what the request adds. Otherwise a workload could prevent the tightening of
// its list, for example by creating a TAP device. The workload's repair job reports such interfaces instead.
func (m *Manager) checkRules(before, next store.Attachment) error {
	if next.Pending {
		before = store.Attachment{}
	}
	added := next
	added.AllowFrom = addedRules(before.AllowFrom, next.AllowFrom)
	added.AllowTo = addedRules(before.AllowTo, next.AllowTo)
	if err := m.cfg.Rules.Check(added); err != nil {
		return err
	}
	if next.Pending || before.AllowTo == nil && next.AllowTo != nil {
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
func (m *Manager) checkExits(att store.Attachment) error {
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
		ErrUnsupported, id, strings.Join(interfaces, ", "))
}

package attach

import (
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/host/namespace"
)

// InNamespace returns the attachments that were made in a namespace, in the order of their IDs.
func (m *Manager) InNamespace(id namespace.Identity) []store.Attachment {
	return slices.DeleteFunc(m.withIdentity(id), func(att store.Attachment) bool { return !m.resides(att) })
}

// Siblings returns the other attachments that are in use in the namespace of an attachment. Unless there are
// candidates, it makes no request to the kernel.
func (m *Manager) Siblings(of store.Attachment) []store.Attachment {
	if !m.sharesIdentity(of) { // the usual case, in which no record needs to be copied
		return nil
	}

	list := slices.DeleteFunc(m.withIdentity(of.Namespace), func(att store.Attachment) bool {
		return att.ID == of.ID || att.Pending || att.Health == nodeext.Exited || !m.resides(att)
	})
	if len(list) > 0 && !m.resides(of) {
		return nil
	}
	return list
}

// FirstSibling returns the attachment with the lowest ID among att and its siblings. It stands for all interfaces of
// a namespace where a workload gets a share of a resource.
func (m *Manager) FirstSibling(att store.Attachment) store.Attachment {
	for _, sibling := range m.Siblings(att) {
		if sibling.ID < att.ID {
			att = sibling
		}
	}
	return att
}

// resides reports whether the identity in a record still denotes the namespace in which the attachment was made.
// If the identity is not unique, the port is the proof, because the kernel removes the interfaces of a namespace
// before it reuses the inode number.
func (m *Manager) resides(att store.Attachment) bool {
	return att.Namespace.Unique() || m.machine.Present(att)
}

// pathIntact is a cheap test that locate has nothing to do for an attachment whose interface exists.
func (m *Manager) pathIntact(att store.Attachment) bool {
	if att.Namespace.IsZero() {
		return att.NetNS == ""
	}
	return m.machine.PathIntact(att)
}

// locate returns a record with a path that does not lead to any other namespace than the attachment's own. Names
// and process IDs are reused, and other programs enter namespaces by the path in the record.
//
// If the path is gone although the interface exists, and search is set, locate looks for another path.
func (m *Manager) locate(att store.Attachment, search bool) store.Attachment {
	if att.TAP || att.IsHost() {
		return att
	}
	if att.Namespace.IsZero() { // Docker had not created the namespace yet, or the record is from release 0.5
		if ref, ok := m.machine.Holder(att.NetNS, att.Port); ok {
			att.Namespace = ref.Identity
		}
		return att
	}
	if att.Entry != "" && m.machine.Gone(att.Ref()) {
		att.Entry = ""
	}
	ref, err := m.machine.Identify(att.NetNS)
	if err == nil && ref.Identity == att.Namespace {
		att.Entry = ""
		return att
	} else if err == nil {
		att.NetNS = ""
	}
	if search && att.Entry == "" && m.machine.Present(att) {
		att.Entry = m.machine.Search(att.Namespace)
	}
	return att
}

// relocate stores the result of locate for a locked attachment.
func (m *Manager) relocate(att store.Attachment, search bool) (err error) {
	next := m.locate(att, search)
	if next.Ref() == att.Ref() && next.NetNS == att.NetNS {
		return nil
	}
	if err = m.Put(next); err != nil {
		m.set(next) // the next run locates the namespace again
	}
	m.Services.Refresh(att.ID)
	return err
}

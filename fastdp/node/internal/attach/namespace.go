package attach

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// target is the network namespace of a request, and an interface in it.
type target struct {
	namespace.Ref
	ref   string // as in the request
	iface string
	port  string // the host's end of the interface, or "" if the interface does not exist yet
}

// lockNamespace finds the namespace of a request, and waits until no other request uses it under any name. It fails if
// the interface exists but was not created by this node. A request for a TAP device has no namespace, and locks
// the device that it names instead.
func (m *Manager) lockNamespace(ctx context.Context, r workload.Request) (ns target, unlock func(), err error) {
	if r.TAP && r.Port != "" {
		unlock, err = m.lock(ctx, lockKey{device: r.Port})
		return ns, unlock, err
	}
	if r.TAP {
		return ns, func() {}, nil
	}

	// A kept workload gets the interface that it had, unless the request names another.
	if kept := m.record(r.ID); kept.Keep {
		r.Interface = cmp.Or(r.Interface, kept.Interface)
	}

	ns = target{ref: r.Path(), iface: cmp.Or(r.Interface, device.DefaultInterface)}
	if ns.Ref, err = m.machine.Identify(ns.ref); err != nil {
		return ns, nil, err
	}
	if unlock, err = m.lock(ctx, lockKey{namespace: ns.Identity}); err != nil {
		return ns, nil, err
	}
	ns.port, err = m.machine.PortOf(ns.Ref, ns.iface, m.cfg.Bridge)
	if _, known := m.OfPort(ns.port); err != nil && !known { // our port may have been removed from the bridge
		unlock()
		return ns, nil, err
	}
	return ns, unlock, nil
}

// identify returns the ID for a request. In order of preference, that is the ID of the existing attachment, the
// requested ID, the name of the namespace, or a random ID. The namespace's inode number would not do, because the
// kernel reuses it.
func (t *Table) identify(ns target, asked string, keep bool) (string, workload.IDOrigin, error) {
	origin := workload.IDNamespace
	if asked != "" {
		origin = workload.IDRequested
	}

	id, known := t.OfPort(ns.port)
	switch {
	case known && asked != "" && asked != id:
		return "", origin, fmt.Errorf("%s is already attached as %s; detach it first", ns.ref, id)
	case known:
		return id, origin, nil
	case asked != "":
		id = asked
	case filepath.Base(ns.Path) == ns.ref && ns.iface == device.DefaultInterface:
		id = ns.ref
	case filepath.Base(ns.Path) == ns.ref:
		id = ns.ref + "/" + ns.iface
	case keep:
		return "", origin, fmt.Errorf("%s needs an ID to be kept, by which a later request can name it", ns.ref)
	default:
		id = "netns-" + strings.ToLower(rand.Text())
		origin = workload.IDRandom
	}
	return id, origin, workload.CheckID(id)
}

// Find returns the ID of the attachment in a namespace. A namespace that no longer exists is found by its former name.
func (m *Manager) Find(ref string) (string, error) {
	ns, err := m.machine.Identify(ref)
	if err != nil {
		if m.record(ref).Phase != workload.Absent { // a guest that has left may still have its device
			return ref, nil
		}
		return "", err
	}
	ports, err := m.machine.Ports(ns)
	if err != nil {
		return "", err
	}
	var ids []string
	for _, port := range ports {
		if id, known := m.OfPort(port); known {
			ids = append(ids, id)
		}
	}
	switch att, known := m.Get(ref); {
	case len(ids) == 1:
		return ids[0], nil
	case len(ids) > 1:
		return "", fmt.Errorf("%s has %d attachments (%s); specify one by its ID", ref, len(ids), strings.Join(ids, ", "))
	case known && filepath.Base(ns.Path) == ref && (att.Namespace == ns.Identity || !m.machine.Present(att)):
		return ref, nil
	}
	return "", fmt.Errorf("%s is %w", ref, workload.ErrNotAttached)
}

// InNamespace returns the workloads that were attached in a namespace, in the order of their IDs.
func (m *Manager) InNamespace(id namespace.Identity) []workload.Record {
	return slices.DeleteFunc(m.withIdentity(id), func(att workload.Record) bool { return !m.machine.Resides(att) })
}

// Siblings returns the other workloads that are in use in the namespace of a workload. Unless there are
// candidates, it makes no request to the kernel.
func (m *Manager) Siblings(of workload.Record) []workload.Record {
	if !m.sharesIdentity(of) { // the usual case, in which no record needs to be copied
		return nil
	}

	list := slices.DeleteFunc(m.withIdentity(of.Namespace), func(att workload.Record) bool {
		return att.ID == of.ID || att.Phase == workload.Pending || att.Health == nodeext.Exited || !m.machine.Resides(att)
	})
	if len(list) > 0 && !m.machine.Resides(of) {
		return nil
	}
	return list
}

// FirstSibling returns the workload with the lowest ID among att and its siblings. It stands for all interfaces of
// a namespace where a workload gets a share of a resource.
func (m *Manager) FirstSibling(att workload.Record) workload.Record {
	for _, sibling := range m.Siblings(att) {
		if sibling.ID < att.ID {
			att = sibling
		}
	}
	return att
}

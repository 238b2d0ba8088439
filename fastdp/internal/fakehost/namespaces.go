package fakehost

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// ownNetNS is the path under which a process finds its own network namespace.
const ownNetNS = "/proc/self/ns/net"

// A netNS is a network namespace.
type netNS struct {
	path   string // empty for the host's own namespace
	id     namespace.Identity
	serial uint64
	links  map[string]*link
}

// A Namespace identifies the namespace of a container.
type Namespace struct {
	namespace.Ref
	// Serial differs between all namespaces of one boot, even if the kernel has no cookies.
	Serial uint64
}

func (ns *netNS) describe() Namespace {
	return Namespace{namespace.Ref{Path: ns.path, Identity: ns.id}, ns.serial}
}

// NetNSPath returns the path of a namespace that is given by its name or by its path.
func NetNSPath(ref string) string {
	if ref == "" || strings.Contains(ref, "/") {
		return ref
	}
	return "/run/netns/" + ref
}

// newNetNS returns a namespace whose loopback device is up. The caller must hold m.mu.
func (m *Machine) newNetNS(path string) *netNS {
	const loopbackMTU = 65536

	ns := &netNS{path: path, links: map[string]*link{}}
	lo := m.addLink(ns, "lo", kindLoopback, loopbackMTU)
	lo.mac = make(net.HardwareAddr, 6)
	lo.addrs = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/8"), netip.MustParsePrefix("::1/128")}
	return ns
}

// AddNetNS creates a namespace unless it exists. Like Linux, it uses the lowest free inode number and
// a new cookie.
func (m *Machine) AddNetNS(ref string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	path := NetNSPath(ref)
	if path == "" || path == ownNetNS || m.namespaces[path] != nil {
		return
	}

	used := map[uint64]bool{}
	for _, ns := range m.namespaces {
		used[ns.id.Inode] = true
	}
	ns := m.newNetNS(path)
	ns.id = namespace.Identity{Boot: fmt.Sprint(m.boots), Inode: 1}
	for used[ns.id.Inode] {
		ns.id.Inode++
	}

	m.serial++
	ns.serial = m.serial
	if !m.noCookies {
		ns.id.Cookie = m.serial
	}
	m.namespaces[path] = ns
}

// RemoveNetNS destroys a namespace and both ends of its veth pairs.
func (m *Machine) RemoveNetNS(ref string) {
	var ports []string

	m.mu.Lock()
	if ns := m.namespaces[NetNSPath(ref)]; ns != nil {
		for _, l := range ns.links {
			if l.peer != nil {
				ports = append(ports, l.peer.name)
			}
			m.removeLink(l)
		}
		delete(m.namespaces, ns.path)
	}
	m.mu.Unlock()

	slices.Sort(ports)
	m.changed(ports...)
}

// RenameNetNS gives a namespace another path, as moving its bind mount does. No device changes.
func (m *Machine) RenameNetNS(old, next string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if ns := m.namespaces[NetNSPath(old)]; ns != nil {
		delete(m.namespaces, ns.path)
		ns.path = NetNSPath(next)
		m.namespaces[ns.path] = ns
	}
	for _, h := range m.hosts {
		h.WakeTasks()
	}
}

// HideCookies makes new namespaces behave as in Linux before 5.14, where they have only an inode number.
func (m *Machine) HideCookies() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noCookies = true
}

// Namespace returns the namespace with a name, a path or a process ID.
func (m *Machine) Namespace(ref string) (Namespace, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	ns, err := m.container(ref)
	if err != nil {
		return Namespace{}, err
	}
	return ns.describe(), nil
}

// Search returns the namespace with an identity.
func (m *Machine) Search(id namespace.Identity) (_ Namespace, found bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for ns := range maps.Values(m.namespaces) {
		if ns.id == id {
			return ns.describe(), true
		}
	}
	return Namespace{}, false
}

// container finds the namespace of a container, like [namespace.Resolve]. The caller must hold m.mu.
func (m *Machine) container(ref string) (*netNS, error) {
	if ref == ownNetNS {
		return nil, fmt.Errorf("%q: %w", ref, namespace.ErrOwn)
	}
	if ns := m.namespaces[NetNSPath(ref)]; ns != nil {
		return ns, nil
	}
	if ns := m.namespaces["/proc/"+ref+"/ns/net"]; ns != nil {
		return ns, nil
	}
	return nil, fmt.Errorf("%q: %w", ref, namespace.ErrNotFound)
}

// netNS is like container, but returns the host's own namespace if ref is empty, and nil for an error.
func (m *Machine) netNS(ref string) *netNS {
	if ref == "" {
		return m.own
	}
	ns, _ := m.container(ref)
	return ns
}

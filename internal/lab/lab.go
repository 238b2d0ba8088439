package lab

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// ErrNotPermitted means that this process can create network namespaces neither directly nor in a user namespace.
var ErrNotPermitted = errors.New("cannot create network namespaces; run as root, or allow unprivileged user namespaces")

// Lab is a set of hosts and switches on this machine. It is safe for concurrent use.
type Lab struct {
	thread thread       // starts the commands
	links  atomic.Int32 // number of links created

	mu       sync.Mutex // guards the fields below; held while a namespace is created
	closed   bool
	spaces   map[string]*Namespace
	commands map[*Cmd]struct{}
}

// New returns an empty lab. The error wraps [ErrNotPermitted] if this process cannot create namespaces; see [Reexec].
func New() (*Lab, error) {
	if err := Check(); err != nil {
		return nil, err
	}
	return &Lab{thread: startThread(), spaces: map[string]*Namespace{}, commands: map[*Cmd]struct{}{}}, nil
}

// Host adds a host without links. Its loopback device is up. The name must be unique among the hosts, containers and switches of
// the lab.
func (l *Lab) Host(name string) (*Host, error) {
	ns, err := l.namespace(name)
	if err != nil {
		return nil, err
	}
	return &Host{Namespace: ns}, nil
}

// Switch adds an Ethernet switch without links.
func (l *Lab) Switch(name string) (*Switch, error) {
	ns, err := l.namespace(name)
	if err != nil {
		return nil, err
	}
	if err := addBridge(ns); err != nil {
		return nil, fmt.Errorf("switch %s: %w", name, err)
	}
	return &Switch{ns: ns}, nil
}

// LinkConfig configures a link between two hosts. The zero value is a link without addresses.
type LinkConfig struct {
	// MTU is the MTU of both ends in bytes; 0 means 1500.
	MTU int
	// A and B are the addresses of the two ends. An end with a zero prefix gets no address.
	A, B netip.Prefix
}

// Link connects two hosts directly.
func (l *Lab) Link(a, b *Host, cfg LinkConfig) (*Link, error) {
	link := newLink(end{a.Namespace, a.nextDevice()}, end{b.Namespace, b.nextDevice()})
	if err := link.create(cfg); err != nil {
		return nil, fmt.Errorf("link from %s to %s: %w", a.name, b.name, err)
	}
	return link, nil
}

// namespace creates a network namespace and keeps it open.
func (l *Lab) namespace(name string) (*Namespace, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, fmt.Errorf("lab: %w", os.ErrClosed)
	}
	if l.spaces[name] != nil {
		return nil, fmt.Errorf("lab: name %q is already in use", name)
	}
	netns, err := newNetNS()
	if err != nil {
		return nil, fmt.Errorf("lab: %w", err)
	}
	ns := &Namespace{name: name, lab: l, netns: netns}
	l.spaces[name] = ns
	return ns, nil
}

// newNetNS creates a network namespace whose loopback device is up.
func newNetNS() (*namespace.Handle, error) {
	ns, err := namespace.New()
	if err != nil {
		return nil, err
	}
	if err := ns.Do(loopbackUp); err != nil {
		return nil, errors.Join(err, ns.Close())
	}
	return ns, nil
}

// Close kills the running commands, waits for them to exit, and closes all namespaces. The kernel
// removes a namespace and its devices once no process or socket uses it. Close is idempotent.
func (l *Lab) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	l.closed = true
	running := slices.Collect(maps.Keys(l.commands))
	l.mu.Unlock()

	for _, c := range running {
		_ = c.Process.Kill()
	}
	for _, c := range running {
		_ = c.Wait() // the error only reports that it was killed
	}
	close(l.thread)
	var errs []error
	for _, ns := range l.spaces {
		errs = append(errs, ns.netns.Close())
	}
	return errors.Join(errs...)
}

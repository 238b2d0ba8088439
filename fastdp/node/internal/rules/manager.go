// Package rules enforces the access rules of a node's workloads. It resolves the names in their lists, compiles the
// lists for the kernel, and decides about single connections in the same way.
package rules

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/peerclass"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/gossip"
)

// Config configures a Manager.
type Config struct {
	Machine  *machine.Machine
	Host     machine.Host
	Running  []workload.Record // the attachments of previous runs whose interfaces exist
	Kept     []string          // the ports of the workloads that outlast their devices
	Store    *store.Store      // keeps the addresses of outside names across a restart
	Bypassed bool              // the mode of the host bypasses netfilter

	Bus        gossip.Bus
	Names      *dns.Table // nil if DNS is disabled
	NamesReady func() bool
	Domain     string // in lower case, without dots at the ends

	MinAnswerLifetime time.Duration     // how long an answer is valid if its TTL is shorter
	HasPort           func(string) bool // whether an attachment has the port

	Subnets  func() []netip.Prefix // of all workloads
	Range6   func() netip.Prefix
	IsInside func(netip.Addr) bool // whether an address belongs to the overlay or to one of its hosts
	// Cluster returns the prefixes that allow.Internet excludes, in any order. It may omit private prefixes.
	Cluster func() []netip.Prefix
	// LeaveShortcut returns when the ports that have just been sealed no longer use the eBPF shortcut.
	LeaveShortcut func(context.Context)
	Log           *slog.Logger
}

// A Manager holds the workloads that have access rules. It is safe for concurrent use, but calls for the same
// attachment must not overlap.
type Manager struct {
	cfg           Config
	kernel        machine.Access
	wake          chan struct{}
	insideChanged chan struct{}      // see ClusterChanged
	denied        func(allow.Denial) // constant while Run runs

	histories   histories
	savers      [2]saver
	deniedNames *deniedNames

	mu        sync.Mutex // guards the fields below, and the kernel
	byPort    map[string]*restrictedWorkload
	byAddr    map[netip.Addr]*restrictedWorkload
	lost      map[string]string // the IDs of the workloads that are sealed but have no lists, by port
	resolvers []netip.Addr
	range6    netip.Prefix
	loaded    bool // the kernel has the rules of this run
	stopped   bool
	internet  internet
	compiler
	names

	withheldLog ratelimit.Limiter
	logFailure  error // why denied packets cannot be read
}

// New returns a Manager with the lists of the running attachments. The kernel keeps the rules of the previous run until
// the DNS table has the other hosts' names.
func New(c Config) *Manager {
	m := &Manager{
		cfg: c, wake: make(chan struct{}, 1), insideChanged: make(chan struct{}, 1),
		histories: histories{byPort: map[string]*history{}}, savers: newSavers(), deniedNames: newDeniedNames(),
		byPort: map[string]*restrictedWorkload{}, byAddr: map[netip.Addr]*restrictedWorkload{}, lost: map[string]string{},
		compiler: compiler{lists: map[listKey]*list{}, mentions: map[uint32]map[*list]bool{}},
		names: names{
			byKey: map[nameKey]*name{}, features: map[netip.Addr][]peerclass.Feature{}, departed: map[netip.Addr]bool{},
			watched: map[string][]*name{}, changed: map[*name]bool{},
		},
	}
	m.withheldLog = ratelimit.Limiter{Interval: loggedNamesInterval, Burst: loggedNamesBurst}
	m.resetClasses()
	m.mu.Lock() // an answer may expire at once
	defer m.mu.Unlock()
	m.loadAnswers()
	ports := map[string]gate.PortChange{}
	for _, att := range c.Running {
		if _, w := m.replace(att); w != nil {
			ports[att.Port] = restrictionOf(att)
		}
	}
	m.kernel = c.Host.OpenAccess(gate.SourceConfig{
		Kind: gate.AccessRules, Ports: ports, Lock: &m.mu, Rules: m.all,
		Judge: func(f gate.Flow) gate.Fate { return m.judge(f, nil) },
	})
	var running []string
	for _, att := range c.Running {
		running = append(running, att.Port)
	}
	sealed := m.kernel.Sealed(running)
	for _, att := range c.Running {
		if !att.Restricted() && sealed[att.Port] {
			m.lost[att.Port] = att.ID
			m.kernel.Stage(portChange(att.Port, gate.PortChange{Restriction: gate.Restriction{Lost: true}}))
		}
	}
	return m
}

func restrictionOf(att workload.Record) gate.PortChange {
	mac, _ := net.ParseMAC(att.MAC) // it is empty for a new interface
	return gate.PortChange{Restriction: gate.Restriction{Sent: att.AllowTo != nil, Received: att.AllowFrom != nil}, MAC: mac}
}

func portChange(port string, c gate.PortChange) gate.Change {
	return gate.Change{Ports: map[string]gate.PortChange{port: c}}
}

func addrsOf(att workload.Record) (addrs []netip.Addr) {
	for _, addr := range att.Addresses {
		if !slices.Contains(addrs, addr.Addr()) {
			addrs = append(addrs, addr.Addr())
		}
	}
	return addrs
}

// Set enforces the lists of an attachment, and ends the open connections that they deny. If the attachment is pending,
// its port need not exist yet, and the lists take effect when the host attaches the port.
func (m *Manager) Set(ctx context.Context, att workload.Record) error {
	if err := m.awaitNames(ctx); err != nil {
		return err
	}
	before, after, err := m.set(att)
	if err != nil || after == nil || !att.Phase.HasDevice() || before != nil && before.lists == after.lists {
		return err
	}
	var previous *list
	if before == nil {
		m.cfg.LeaveShortcut(ctx)
	} else {
		previous = before.lists[acl.Egress]
	}
	withdrawn := withdrawnRules(previous, after.lists[acl.Egress])
	return m.review("a list has changed", func(f gate.Flow) gate.Fate {
		switch {
		case slices.Contains(after.addrs, f.Source):
			return resumeIf(before == nil, m.judge(f, withdrawn))
		case slices.Contains(after.addrs, f.Destination):
			return resumeIf(before == nil, m.judge(f, nil))
		}
		return gate.Keep
	})
}

// resumeIf prepares conntrack for a connection that it may not have seen so far.
func resumeIf(untracked bool, fate gate.Fate) gate.Fate {
	if untracked && fate == gate.Keep {
		return gate.Resume
	}
	return fate
}

func (m *Manager) set(att workload.Record) (before, after *restrictedWorkload, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !att.Restricted() && m.byPort[att.Port] == nil {
		return nil, nil, nil
	}
	if att.Restricted() {
		if err := m.prepare(att); err != nil {
			return nil, nil, err
		}
	}
	before, after = m.replace(att)
	m.logWarnings(before, after)
	delete(m.lost, att.Port)
	change := m.collect()
	change.Ports = map[string]gate.PortChange{att.Port: restrictionOf(att)}
	if !att.Phase.HasDevice() && after != nil && !change.Reset {
		m.kernel.Stage(change)
		return before, after, nil
	}
	err = m.kernel.Apply(change)
	return before, after, explain(att, err)
}

func (m *Manager) prepare(att workload.Record) error {
	var own []netip.Prefix
	for _, addr := range att.Addresses {
		if other := m.byAddr[addr.Addr()]; other != nil && other.port != att.Port {
			return fmt.Errorf("%s has access rules and the address %s too, so the rules could not tell the two apart", other.id, addr.Addr())
		}
		own = append(own, addr.Masked())
	}
	if err := m.kernel.Prepare(func() []netip.Prefix { return append(own, m.cfg.Subnets()...) }); err != nil {
		return explain(att, refusal{err})
	}
	return nil
}

// A refusal says why the host or its kernel cannot enforce rules. It matches node.ErrUnsupported without repeating its text.
type refusal struct{ error }

func (r refusal) Unwrap() []error { return []error{r.error, machine.ErrUnsupported} }

func explain(att workload.Record, err error) error {
	if errors.Is(err, errors.ErrUnsupported) {
		err = refusal{err}
	}
	if err != nil {
		return fmt.Errorf("enforce the access rules of %s: %w", att.ID, err)
	}
	return nil
}

// Explain returns the error of an attach. If the host could not protect a port with lists, the error says so.
func Explain(att workload.Record, err error) error {
	if att.Restricted() && errors.Is(err, errors.ErrUnsupported) {
		return explain(att, err)
	}
	return err
}

// IsLost reports whether a port is cut off because its lists are lost.
func (m *Manager) IsLost(port string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	_, lost := m.lost[port]
	return lost
}

// MarkLost reverses a call of Set for a port whose lists were lost. The port is never open in between.
func (m *Manager) MarkLost(port, id string) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	var withoutLists workload.Record
	withoutLists.Port = port
	m.replace(withoutLists)
	m.lost[port] = id

	change := m.collect()
	change.Ports = map[string]gate.PortChange{port: {Restriction: gate.Restriction{Lost: true}}}
	return m.kernel.Apply(change)
}

// Remove removes the rules of a port whose device has gone. The port's answers stay until [Manager.Forget].
func (m *Manager) Remove(port string) {
	m.mu.Lock()
	known := m.byPort[port] != nil
	if _, lost := m.lost[port]; lost {
		m.kernel.Stage(portChange(port, gate.PortChange{}))
	}
	delete(m.lost, port)
	m.mu.Unlock()
	if known {
		var open workload.Record
		open.Port = port
		_ = m.Set(context.Background(), open) // the rules of a missing port do no harm, and the host retries
	}

	m.park(port)
	if known {
		m.saverOf(true).wake() // it may have dropped the answers already, and the other saver has longer pauses
	}
}

// replace replaces the workload at a port, and returns its two states. A workload without lists is nil.
func (m *Manager) replace(att workload.Record) (before, after *restrictedWorkload) {
	before, wasEmpty := m.byPort[att.Port], len(m.byPort) == 0
	if att.Restricted() {
		after = &restrictedWorkload{id: att.ID, port: att.Port, addrs: addrsOf(att)}
		for dir, text := range listsOf(att) {
			after.lists[dir] = m.acquire(m.scopeOf(att), acl.Direction(dir), text)
		}
	}
	m.replaceSubjects(before, after)
	if before != nil {
		m.forget(before)
	}
	if after != nil {
		m.byPort[after.port] = after
		for _, addr := range after.addrs {
			m.byAddr[addr] = after
		}
	}
	m.adoptHistory(att.Port, after)
	m.pending.Reset = m.pending.Reset || wasEmpty != (len(m.byPort) == 0) // the table comes or goes
	return before, after
}

// forget removes a workload.
func (m *Manager) forget(w *restrictedWorkload) {
	delete(m.byPort, w.port)
	for _, addr := range w.addrs {
		delete(m.byAddr, addr)
	}
	m.closeAnswers(w)
	for _, l := range w.lists {
		m.release(l)
	}
}

// SetResolvers sets the host's addresses at which the node's resolver listens.
func (m *Manager) SetResolvers(addrs []netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if slices.Equal(addrs, m.resolvers) {
		return
	}
	m.pending.RemovedResolvers, m.pending.AddedResolvers = without(m.resolvers, addrs), without(addrs, m.resolvers)
	m.resolvers = addrs

	// Another server may answer at a removed address, and a workload must not reach it with an open socket.
	if len(m.byPort) > 0 {
		for _, addr := range m.pending.RemovedResolvers {
			m.departed[addr] = true
			chans.Wake(m.wake)
		}
	}

	m.follow()
}

// Sync returns when the kernel has the names that this host has registered or withdrawn. Call it before an interface gets
// an address, which must have the names of its new owner and not of its previous owner.
//
// If attaching is set, the caller is about to attach a port, and the names are written together with that port.
func (m *Manager) Sync(ctx context.Context, attaching bool) error {
	if err := m.awaitNames(ctx); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.byPort) == 0 {
		return nil
	}
	m.internet.outdated.Store(true) // the address may be the first in a public subnet
	if attaching && m.loaded {
		m.kernel.Stage(m.collect())
		return nil
	}
	return m.flush()
}

// follow is like flush for a change that no request waits for. It leaves the rules of the previous run alone.
func (m *Manager) follow() {
	if m.loaded && !m.stopped {
		_ = m.flush() // the host retries, and reports the error
	}
}

// flush writes the pending changes to the kernel.
func (m *Manager) flush() error { return m.kernel.Apply(m.collect()) }

// collect returns the pending changes. The caller must pass them to the kernel.
func (m *Manager) collect() gate.Change {
	m.readNames()
	m.followCluster()
	if m.worn() {
		m.resetClasses()
		for addr, features := range m.features {
			m.byName.Set(addr, features)
		}
		for _, w := range m.byPort {
			m.classifyAll(w)
		}
	}
	if range6 := m.cfg.Range6(); range6 != m.range6 {
		m.range6, m.pending.Reset = range6, true
	}
	change := m.take()
	m.loaded = true
	if len(m.byPort) == 0 && !change.Reset { // there is no table
		return gate.Change{}
	}
	return change
}

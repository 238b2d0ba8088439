// Package attach connects workloads to the overlay. It gives each attachment an interface, addresses and DNS
// records, repairs the interface, and releases everything when the workload exits.
package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/rpc"
)

// Package node documents these errors.
var (
	ErrNotAttached  = errors.New("not attached")
	ErrOtherNetwork = errors.New("belongs to another network")
	ErrElsewhere    = errors.New("another host has the workload")
	ErrUnsupported  = machine.ErrUnsupported
)

// NeedsRange returns the error for a request about a feature, such as "routes", if the node has no IPv4 allocator.
func (m *Manager) NeedsRange(feature string) error {
	return fmt.Errorf("%w: %s need an IPv4 range in %s", ErrUnsupported, feature, m.cfg.Terms.Of(nodeext.TermRange))
}

// Config configures a Manager.
type Config struct {
	Machine  *machine.Machine
	Store    *store.Store
	Known    []store.Attachment // attachments of previous runs and of adopted containers
	Strays   Strays
	Host     machine.Host
	Bridge   string
	Grace    time.Duration // for which addresses stay reserved after their interface has disappeared
	MTU      int           // of the containers' interfaces
	Range    netip.Prefix  // of Pools.V4
	Pools    overlayip.Pools
	Bus      gossip.Bus        // to the other hosts; it must not be running yet
	Networks *network.Registry // nil if there are no IPv4 addresses
	Names    *dns.Table        // nil if DNS is disabled
	Domain   string
	Rules    *rules.Manager
	Gateways Gateways
	Expose   bool // the host has, or will get, an address on the overlay
	NoRoutes bool // see node.Settings
	Hooks    Hooks
	Terms    nodeext.Terms
	Log      *slog.Logger
}

// Hooks are the combined node.Hooks. All fields are required.
type Hooks struct {
	Readdressed func() // called when the addresses of this host's workloads may have changed
	Admit       func(context.Context, store.Attachment) error
	Gone        func(store.Attachment)
	Check       func(context.Context, store.Attachment) error
	Linger      func(att store.Attachment, lost time.Time) time.Duration
}

// Manager attaches workloads to the overlay and detaches them. It handles one request at a
// time for each namespace and for each attachment. It is safe for concurrent use.
//
// An attachment is written to the state file before anything is configured, and deleted after
// everything has been removed. After a crash, every interface and address therefore belongs to an
// attachment, and the reconciler releases the attachments whose interface is missing.
type Manager struct {
	*Table
	Names    *Names
	Networks *Networks
	Services *Services
	Moves    *Moves
	Extras   *Extras // may be nil; set it before the node runs

	cfg        Config
	machine    *machine.Machine
	reconciler *reconciler
	calls      *rpc.Service // see Claim
}

// New returns a Manager with the known attachments. Call it before the mesh runs: it registers the
// DNS records of running containers, and the DNS table withdraws any record of the previous run that
// is not registered by the time other peers report it.
func New(c Config) (*Manager, error) {
	table := newTable(c.Store)
	m := &Manager{Table: table, Names: &Names{dns: c.Names, domain: c.Domain, table: table, log: c.Log}, cfg: c, machine: c.Machine}
	m.Networks = &Networks{m: m, registry: c.Networks, host: c.Host}
	m.Names.isCutOff = m.Networks.isCutOff
	m.Services = newServices(m)
	m.reconciler = newReconciler(m)
	moves, err := newMoves(m)
	if err != nil {
		return nil, err
	}
	m.Moves = moves
	if err := m.joinCalls(); err != nil {
		return nil, err
	}
	var present []store.Attachment
	lost := c.Rules.Lost()
	links, err := c.Machine.ReadLinks()
	for _, att := range c.Known {
		m.Networks.recover(&att)
		stored := att
		att.Base = m.Moves.baseOf(att)
		if att.Keep && !att.Movable() && slices.Contains(lost, att.ID) { // the cluster has the lists of a movable workload
			att.RulesLost = true
		}
		att.MTU = cmp.Or(att.MTU, links.ByName[att.Port].MTU) // early releases set the same MTU on both ends
		if att.Namespace.IsZero() {                           // Survey finds only namespaces with a name or a process
			att = m.locate(att, false)
		}
		if att.MTU != stored.MTU || att.Namespace != stored.Namespace || att.Kept != stored.Kept {
			err = errors.Join(err, c.Store.PutAttachments(att))
		}
		att.Pending = att.Pending && !att.Keep // a kept workload is parked again
		m.insert(att)
		if stored.Pending { // the previous run was killed before it had admitted the workload
			err = errors.Join(err, m.unwire(context.Background(), att.Port))
		} else if links.Port(att.Port) {
			m.reconnect(att)
			present = append(present, att)
		}
	}
	m.reconciler.findUnrecorded(present)
	m.Services.load(present)
	for _, att := range present { // before the host's repairs bring the ports up
		err = errors.Join(err, m.reconciler.applyCutOff(att))
	}
	m.Moves.openGateways()
	return m, err
}

// Run repairs the attachments and releases the attachments of exited containers, until ctx is canceled.
func (m *Manager) Run(ctx context.Context) error {
	defer m.Moves.close()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.reconciler.run(ctx) })
	wg.Go(func() { _ = m.calls.Run(ctx) }) // it fails only if it is called twice
	return m.machine.Rules.Run(ctx)
}

// Delete deletes the record of an attachment, and everything that the reconciler remembers about it.
func (m *Manager) Delete(id string) error {
	defer m.reconciler.mark(id)
	if err := m.Table.Delete(id); err != nil {
		return err
	}
	m.Moves.forgetAnswers(id)
	_ = m.Moves.applyGateways() // the host retries, and reports the error
	return nil
}

// OfAddress returns the attachment that uses an address.
func (m *Manager) OfAddress(addr netip.Addr) (att store.Attachment, known bool) {
	if att, ok := m.soleWithAddress(addr); ok {
		return att, true
	}

	list := m.WithAddress(addr)
	for i, att := range list {
		if i == len(list)-1 || m.machine.Present(att) { // the address may have outlived an earlier container
			return att, true
		}
	}
	return att, false
}

// reconnect registers the names of an attachment after a restart of the node, or when its interface is back.
func (m *Manager) reconnect(att store.Attachment) {
	if err := m.Names.Register(att); err != nil {
		m.cfg.Log.Warn("DNS name not restored", "attachment", att.ID, "err", err)
	}
}

package attach

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/adopt"
	"github.com/overweave/overweave/fastdp/node/internal/extras"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/services"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// Config configures a Manager.
type Config struct {
	Machine *machine.Machine
	Host    machine.Host
	Bridge  string
	MTU     int // of the workloads' interfaces

	Store  *store.Store
	Known  []workload.Record // the result of adopt.Survey
	Strays adopt.Strays

	Bus       gossip.Bus // to the other hosts; it must not be running yet
	Pools     overlayip.Pools
	Range     netip.Prefix      // of Pools.V4
	Networks  *network.Registry // nil if there are no IPv4 addresses
	HostAddrs services.HostAddrs
	Names     *dns.Table // nil if DNS is disabled
	Domain    string
	Rules     *rules.Manager

	WeaveNetPeers func() []peer.Name                  // as in movable.Config
	Station       func(overlay.MAC) (peer.Name, bool) // as in movable.MoverConfig

	// OnNetworks, if not nil, receives the IPv4 subnets of the named networks that have members here. It is
	// never called if the host has members of unknown networks. It must not block or call the Manager.
	OnNetworks func([]netip.Prefix)

	// These fields are as in node.Settings.
	Grace    time.Duration
	Expose   bool
	NoRoutes bool

	Hooks Hooks
	Terms nodeext.Terms
	Log   *slog.Logger
}

// Hooks are the combined node.Hooks. All fields are required.
type Hooks struct {
	Admit  func(context.Context, workload.Record) error
	Gone   func(workload.Record)
	Check  func(context.Context, workload.Record) error
	Linger func(att workload.Record, lost time.Time) time.Duration
}

// A Manager holds the records of a host's workloads. It handles one change at a time for each namespace
// and for each ID. It is safe for concurrent use.
type Manager struct {
	*Table

	Names     *services.Names
	Clients   *services.Clients
	Gateways  *services.Gateways
	Directory *movable.Directory
	Extras    *extras.Reserver // may be nil; set it before the node runs

	cfg        Config
	machine    *machine.Machine
	mover      *movable.Mover
	reconciler *reconciler
	calls      *rpc.Service

	reservedMACs sync.Map // the ID of the request that has reserved an overlay.MAC; see reserveMAC
	changedMACs  sync.Map // the set of IDs that noteChangedMAC has found
}

// New returns a Manager with the known records. Call it before the mesh runs: it registers the DNS
// records of running workloads, and the DNS table withdraws any record of the previous run that is not
// registered by the time other peers report it.
func New(c Config) (*Manager, error) {
	guests := c.Host.OpenGuests()

	m := &Manager{Table: newTable(c.Store), cfg: c, machine: c.Machine}
	m.reconciler = newReconciler(m)
	m.Names = services.NewNames(c.Names, c.Domain, c.Bus.Self().Name, c.Log)
	m.Gateways = services.NewGateways(services.GatewaysConfig{
		Guests:    guests,
		HostAddrs: c.HostAddrs,
		Expose:    c.Expose,
		Terms:     c.Terms,
	})
	m.Clients = services.NewClients(services.ClientsConfig{
		Machine:     c.Machine,
		Registry:    c.Networks,
		Range:       c.Range,
		NoRoutes:    c.NoRoutes,
		HostRouting: m.HostRouting,
		Terms:       c.Terms,
		Log:         c.Log,
	})

	if err := m.joinCalls(); err != nil {
		return nil, err
	}
	if err := m.joinMoves(guests); err != nil {
		return nil, err
	}
	rpc.Handle(m.calls, macMethod, m.handleMACQuestion)
	return m, m.load()
}

// joinMoves loads the cluster's records, and lets workloads move to and from this host.
func (m *Manager) joinMoves(guests machine.Guests) (err error) {
	c := m.cfg
	m.Directory, err = movable.Open(movable.Config{
		Bus:           c.Bus,
		Calls:         m.calls,
		Store:         c.Store,
		Pools:         c.Pools,
		Networks:      c.Networks,
		Expected:      c.Strays.Addrs,
		Established:   slices.ContainsFunc(c.Known, showsContact),
		WeaveNetPeers: c.WeaveNetPeers,
		GatewayUses:   m.Gateways.InUse,
		Changed:       m.reconciler.mark,
		Log:           c.Log,
	})
	if err != nil {
		return err
	}

	m.mover = movable.NewMover(movable.MoverConfig{
		Directory:   m.Directory,
		Workloads:   m,
		Calls:       m.calls,
		Machine:     c.Machine,
		Guests:      guests,
		Rules:       c.Rules,
		Guest:       m.Gateways.Guest,
		NewDevice:   m.newDevice,
		NetworkLost: m.networkLost,
		Station:     c.Station,
		Terms:       c.Terms,
		Log:         c.Log,
	})
	return nil
}

// showsContact reports whether a record proves that this host has worked in its cluster before.
func showsContact(att workload.Record) bool { return !att.IsPlaceholder() && !att.Adopted }

// newDevice returns the device that a workload gets by default.
func (m *Manager) newDevice(id string) workload.Device {
	return workload.Device{Port: hostnet.PortName(m.cfg.Bridge, id), MTU: m.cfg.MTU}
}

// Run repairs the workloads' interfaces and releases the workloads that have exited, until ctx is canceled.
func (m *Manager) Run(ctx context.Context) error {
	defer m.mover.Close()

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.reconciler.run(ctx) })
	wg.Go(func() { m.mover.FollowMoves(ctx) })
	wg.Go(func() { _ = m.calls.Run(ctx) }) // it fails only if it is called twice

	return m.machine.Rules.Run(ctx)
}

// Calls returns the service for requests between nodes, to which other packages may add methods.
func (m *Manager) Calls() *rpc.Service { return m.calls }

// Package host wires a Linux host to an overlay network. It keeps one record for each port of the
// bridge, and derives the devices, the gate's checks and the firewall rules from the records.
//
// Package hostnet is the public face of a [Host], and documents the behaviour of its methods. The packages
// below fastdp also use the gate, the DHCP server and the guests. They reach those by a conversion:
//
//	public, err := hostnet.Open(config)
//	source := (*host.Host)(public).Gate().AddSource(sourceConfig)
package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/gate/routing"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/mesh/overlay"
)

// Config configures a [Host]. Its fields have the same meaning as in hostnet.Config, but no defaults.
type Config struct {
	gate.Config               // Open adds the MTU and everything that concerns the ports
	Wiring      wiring.Config // Open adds Ports and InUse

	Peer              overlay.Local
	IPv6              bool
	DockerBridge      string
	AllowDockerBridge bool
	GuardPeerPorts    bool
	NetworksExist     func() bool
	Ranges            func() []netip.Prefix
	Attached          []Attachment
}

// CheckMTU6 returns an error if an MTU is too small for IPv6.
func CheckMTU6(mtu int) error {
	const smallest = 1280 // RFC 8200, section 5
	if mtu < smallest {
		return fmt.Errorf("hostnet: MTU %d is too small for IPv6, which needs %d", mtu, smallest)
	}
	return nil
}

// Host is the network wiring of this host for one overlay. It is safe for concurrent use.
type Host struct {
	cfg        Config
	lock       io.Closer
	reconciler *wiring.Reconciler
	bridge     wiring.Bridge
	firewall   *firewall.Keeper
	gate       *gate.Keeper
	routing    *routing.Keeper
	routingMu  sync.Mutex // held by applyRouting and followPeerGuard
	ports      portTable
	exposure   exposure
	newcomers  newcomers
	devices    *repair.Group // the repair tasks of the ports, by device name
	uplinks    bridgedUplinks
	lanPort    atomic.Pointer[string] // see findLANPort
	maintained []*repair.Group        // the tasks of Maintain
	shared     portSettings           // belongs to the running pass
	observers  observers
	addresses  func() *addressTracker // for ContainerAddresses; created on first use
	reused     chan netip.Addr        // see ObserveClaim
	probeMACs  MACPool
	dhcp       *dhcp.Server
	esp        espState

	gateways *guest.Gateways // nil before OpenGuests; guarded by routingMu

	run       lifecycle.Run
	firstRule sync.Once // creates the firewall rules before the first container is attached
	closed    atomic.Bool

	idle        atomic.Bool // see expectRun
	hasDatapath atomic.Bool // NewDatapath has succeeded
}

// Open creates the bridge and the switch's port, or adopts them from a previous run. If it fails, it
// removes the devices again unless containers are attached to them.
func Open(c Config) (_ *Host, err error) {
	h := &Host{cfg: c, reconciler: wiring.NewReconciler(c.Log)}
	h.reused, h.addresses = make(chan netip.Addr, maxReused), sync.OnceValue(h.newTracker)
	h.dhcp = dhcp.NewServer(h.lease, c.Log)

	if h.lock, err = wiring.Lock(c.Bridge); err != nil {
		return nil, err
	}
	h.reconciler.CacheLinks()
	if err := h.open(); err != nil {
		h.reconciler.StopCaching()
		return nil, errors.Join(err, h.lock.Close())
	}
	return h, nil
}

func (h *Host) open() error {
	links, err := h.reconciler.Links()
	if err != nil {
		return err
	}
	records := h.cfg.adoptRecords(links)
	h.ports.load(records)

	config := h.cfg.Wiring
	config.Ports = h.ports.names
	config.InUse = slices.ContainsFunc(h.ports.names(), links.Port)
	if err := h.bridge.Open(config, h.reconciler); err != nil {
		return err
	}

	if err := h.keep(records, links); err != nil {
		h.bridge.RevertOnClose()
		return errors.Join(err, h.bridge.Close())
	}
	return nil
}

// keep adds the repair tasks for everything that is derived from the records and the Exposure. Protection
// comes first, so that a pass never reconnects a port without it.
func (h *Host) keep(records []record, links wiring.Links) (err error) {
	c := h.cfg
	if err := CheckMTU6(h.bridge.MTU); c.IPv6 && err != nil { // the MTU may come from an adopted bridge
		return err
	}
	h.exposure.bridge, h.exposure.log = c.Bridge, c.Log
	if err := h.exposure.adopt(); err != nil {
		return err
	}
	if err := h.openGate(records, links); err != nil {
		return err
	}
	h.routing = routing.NewKeeper(c.Bridge)
	h.reconciler.Watch(h.routing.Watch)
	h.reconciler.Loop.Add("routing between networks", h.repairRouting)
	if h.firewall, err = h.bridge.KeepFirewall(h.wantedFirewall); err != nil {
		return err
	}
	h.adoptWorkloads(records)
	h.reconciler.Add("addresses of the host", h.exposure.repair)
	h.Maintain("cluster", func(context.Context) ([]string, error) { // WakeTasks then covers it
		h.followCluster()
		return nil, nil
	})
	h.reconciler.Loop.Add("bridge ports", h.markPorts)
	h.devices = h.reconciler.AddGroup("port", h.deviceNames, h.portTask)
	h.watchUplinks(links)
	h.reconciler.ObserveLinks(h.deviceChanged)
	h.adoptTunnelGuard()

	if err := h.findLANPort(); err != nil {
		return err
	}
	h.followPeerGuard()
	return nil
}

// Maintain adds a task that Run calls after its own repairs. It must be called before Run.
func (h *Host) Maintain(name string, task func(context.Context) (repairs []string, err error)) {
	h.maintained = append(h.maintained, h.reconciler.Loop.Add(name, task))
}

// Wake makes Run verify the whole host and call the tasks soon.
func (h *Host) Wake() {
	h.devices.MarkAll()
	h.observers.notify("")
	h.reconciler.Poke()
}

// WakeTasks makes Run call the tasks of [Host.Maintain] soon.
func (h *Host) WakeTasks() {
	h.markTasks()
	h.reconciler.Wake()
}

// Run repairs the wiring until ctx is cancelled.
func (h *Host) Run(ctx context.Context) error {
	if err := errors.Join(h.run.Begin(), h.checkOpen()); err != nil {
		return fmt.Errorf("hostnet: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var forgetting sync.WaitGroup
	defer forgetting.Wait()
	defer cancel()
	forgetting.Go(func() { h.forgetReused(ctx) })
	return h.reconciler.Run(ctx)
}

// errIdle is the problem of a Host that is used, but carries no frames to other hosts and repairs nothing.
var errIdle = errors.New("the host is not running; pass it to dataplane.Attach, and run the router")

// expectRun reports errIdle unless Run is called soon.
func (h *Host) expectRun() {
	h.run.Expect(func(error) {
		if !h.closed.Load() {
			h.idle.Store(true)
			h.cfg.Log.Warn(errIdle.Error())
		}
	})
}

// Close releases the bridge, and removes the devices and rules if nothing uses them.
func (h *Host) Close() error {
	if h.closed.Swap(true) {
		return nil
	}
	h.observers.close()
	h.dhcp.Close()
	h.reconciler.StopCaching()
	return errors.Join(h.closeIsolation(), h.bridge.Close(), h.closeESP(), h.lock.Close())
}

// Bridge returns the bridge. The caller must not change it.
func (h *Host) Bridge() *wiring.Bridge { return &h.bridge }

// Gate returns the gate, to which access rules and network policies add their sources.
func (h *Host) Gate() *gate.Keeper { return h.gate }

// Firewall returns the keeper of the host's firewall rules.
func (h *Host) Firewall() *firewall.Keeper { return h.firewall }

// Repairs returns the number of repairs since Open, and the errors of the repairs that are failing.
func (h *Host) Repairs() (count int, faults []string) { return h.reconciler.Status() }

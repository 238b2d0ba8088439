package hostnet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/engine/fdstore"
	"github.com/overweave/overweave/internal/engine/lifecycle"
	"github.com/overweave/overweave/internal/host/dhcp"
	"github.com/overweave/overweave/internal/host/firewall"
	"github.com/overweave/overweave/internal/host/gate"
	"github.com/overweave/overweave/internal/host/gate/routing"
	"github.com/overweave/overweave/internal/host/guest"
	"github.com/overweave/overweave/internal/host/repair"
	"github.com/overweave/overweave/internal/host/wiring"
	"github.com/overweave/overweave/mesh/overlay"
)

// ErrInUse is wrapped by the error of [Open] if another Host uses the bridge, or if another program
// owns a datapath of that name.
var ErrInUse = wiring.ErrInUse

// minMTU6 is the smallest MTU of a link that carries IPv6 (RFC 8200, section 5).
const minMTU6 = 1280

// Host is the network wiring of this host for one overlay. It is safe for concurrent use.
type Host struct {
	cfg        Config
	lock       io.Closer
	reconciler *wiring.Reconciler
	bridge     wiring.Bridge
	firewall   *firewall.Keeper
	gate       *gate.Keeper
	routing    *routing.Keeper
	routingMu  sync.Mutex // held by applyRouting
	ports      portTable
	exposure   exposure
	devices    *repair.Group   // the repair tasks of the ports, by device name
	maintained []*repair.Group // the tasks of Maintain
	shared     portSettings    // belongs to the running pass
	observers  observers
	addresses  func() *addressTracker // for ContainerAddresses; created on first use
	reused     chan netip.Addr        // see ObserveClaim
	probeMACs  macPool
	dhcp       *dhcp.Server
	dhcpCarrier
	gateCarrier
	guestOpener

	gateways *guest.Gateways // nil before openGuests; guarded by routingMu

	run       lifecycle.Run
	firstRule sync.Once // creates the firewall rules before the first container is attached
	closed    atomic.Bool
}

// Open creates the bridge and the switch's port, or adopts them from a previous run. If it fails, it
// removes the devices again unless containers are attached to them.
func Open(c Config) (*Host, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("hostnet: %w on %s", errors.ErrUnsupported, runtime.GOOS)
	}
	h := &Host{cfg: c, reconciler: wiring.NewReconciler(c.Log)}
	h.reused, h.addresses = make(chan netip.Addr, maxReused), sync.OnceValue(h.newTracker)
	h.dhcp = dhcp.NewServer(h.lease, c.Log)
	h.dhcpCarrier = dhcp.Carry(h.dhcp)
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
	c := h.cfg
	state, err := c.loadState()
	if err != nil {
		return err
	}
	links, err := h.reconciler.Links()
	if err != nil {
		return err
	}
	records := c.adoptRecords(links)
	h.ports.load(records)
	mac := c.Self.Bytes()
	err = h.bridge.Open(wiring.Config{
		Name: c.Bridge, MAC: mac[:], Mode: wiring.Mode(c.Mode), MTU: c.MTU, NoTAP: c.NoTAP, CheckVXLAN: c.CheckVXLAN,
		NoSnooping: c.NoMulticastSnooping, MaxPortMACs: c.MaxPortMACs, Files: fdstore.Of(&c.filesField),
		Wiring: state, Save: c.saveState, Ports: h.ports.names, InUse: slices.ContainsFunc(h.ports.names(), links.Port),
	}, h.reconciler)
	if err != nil {
		return err
	}
	if err := h.keep(records, links); err != nil {
		return errors.Join(err, h.bridge.Close())
	}
	return nil
}

// keep adds the repair tasks for everything that is derived from the records and the Exposure. Protection
// comes first, so that a pass never reconnects a port without it.
func (h *Host) keep(records []record, links wiring.Links) (err error) {
	c := h.cfg
	if err := c.checkMTU6(h.bridge.MTU); err != nil { // the MTU may come from an adopted bridge
		return err
	}
	h.exposure.bridge, h.exposure.log = c.Bridge, c.Log
	if err := h.openGate(records, links); err != nil {
		return err
	}
	h.routing = routing.NewKeeper(c.Bridge)
	h.reconciler.Watch(h.routing.Watch)
	h.reconciler.Loop.Add("routing between networks", h.repairRouting)
	if h.firewall, err = h.bridge.KeepFirewall(h.wantedFirewall); err != nil {
		return err
	}
	h.reconciler.Add("addresses of the host", h.exposure.repair)
	h.reconciler.Loop.Add("bridge ports", h.markPorts)
	h.devices = h.reconciler.AddGroup("port", h.deviceNames, h.portTask)
	h.reconciler.ObserveLinks(h.deviceChanged)
	h.guestOpener = h.openGuests
	h.adoptTunnelGuard()
	return nil
}

// Port returns the port for [overlay.SwitchConfig]. If its device is deleted, reads block until Run
// has recreated the device.
func (h *Host) Port() overlay.Port { return h.bridge.Port }

// NewDatapath returns the kernel datapath for the Host's devices. In [ModeBridge] there is no
// datapath, and the error wraps [errors.ErrUnsupported]; use only sleeve in that case. In the other
// modes, call NewDatapath once before attaching containers, run the datapath, and list its overlays
// first in [overlay.SwitchConfig].
//
// c.Forwarder is required. NewDatapath overwrites the fields Self, Name, Bridge, Port, MTU,
// UserPort and HostPort. If c.Protector is nil, it removes the tunnels and the IPsec state of an earlier encrypted
// run, because that state would drop unencrypted frames. With an ipsec.Protector, the Host's firewall rules
// also drop unencrypted tunnel packets, even if the IPsec policies are flushed while no program runs.
func (h *Host) NewDatapath(c fastdp.Config) (*fastdp.Datapath, error) {
	b := &h.bridge
	if b.Datapath == "" {
		return nil, fmt.Errorf("hostnet: no datapath in mode %s: %w", b.Mode, errors.ErrUnsupported)
	}
	c.Self, c.Name, c.Port, c.MTU = h.cfg.Self, b.Datapath, h.cfg.PeerPort+1, b.MTU
	c.UserPort, c.HostPort, c.Log = b.TAP(), b.Mode == wiring.ModeDirect, cmp.Or(c.Log, h.cfg.Log)
	c.Bridge = ""
	if b.Mode == wiring.ModeVXLAN {
		c.Bridge = b.Name
	}
	fdstore.Use(&c, fdstore.Of(&h.cfg))
	d, err := fastdp.New(c)
	if err != nil {
		return nil, err
	}
	switch err = h.setEncryption(c); {
	case err != nil:
	case b.Mode == wiring.ModeDirect:
		err = h.ports.useDatapath(d)
	case b.Mode == wiring.ModeBridged:
		err = d.AddPort(context.Background(), b.DatapathPair()) // does not block before the datapath runs
	}
	if err != nil {
		return nil, err
	}
	return d, nil
}

// Maintain adds a task that Run calls after its own repairs: whenever a network device or an address
// of the host changes, after [Host.Wake], and every 10 seconds. For work that concerns single
// containers, use [Host.ObserveDevices] instead.
//
// The task returns a description of each repair that it made. Run logs repairs and errors, reports
// them in [Status], and backs off if the task keeps failing or repairing. Tasks run one at a time, so a
// task that blocks delays all repairs. Maintain must be called before Run.
func (h *Host) Maintain(name string, task func(context.Context) (repairs []string, err error)) {
	h.maintained = append(h.maintained, h.reconciler.Loop.Add(name, task))
}

// Wake makes Run verify the whole host and call the tasks soon. It does not block.
func (h *Host) Wake() {
	h.devices.MarkAll()
	h.observers.notify("")
	h.reconciler.Poke()
}

// WakeTasks is like Wake, but only calls the tasks of [Host.Maintain].
func (h *Host) WakeTasks() {
	h.markTasks()
	h.reconciler.Wake()
}

// Run repairs the wiring until ctx is cancelled, and then returns nil. A repair that fails is
// retried and reported in [Status]. Run may be called once.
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

// Close closes the switch's port and releases the bridge for another Host. It also removes the
// devices and firewall rules, unless a container is attached or the host is exposed. Call Close after
// Run has returned. Further calls do nothing.
func (h *Host) Close() error {
	if h.closed.Swap(true) {
		return nil
	}
	h.observers.close()
	h.dhcp.Close()
	h.reconciler.StopCaching()
	return errors.Join(h.closeIsolation(), h.bridge.Close(), h.lock.Close())
}

// Status describes a [Host].
type Status struct {
	Bridge   string `json:"bridge"`
	Datapath string `json:"datapath,omitempty"` // name of the kernel datapath; empty in ModeBridge
	Mode     Mode   `json:"mode"`
	MTU      int    `json:"mtu"`     // of the containers' interfaces, in bytes
	Adopted  bool   `json:"adopted"` // a previous run created the bridge

	Port     string `json:"port"`               // how the switch is connected, such as "tap" or "packet socket"
	Fallback string `json:"fallback,omitempty"` // why a faster mode or port is not used

	Unguarded  string `json:"unguarded,omitempty"`  // why Config.RAGuard has no effect
	Unisolated string `json:"unisolated,omitempty"` // why Config.Networks has no effect
	Unfiltered string `json:"unfiltered,omitempty"` // why the firewall cannot fully guard encrypted tunnels
	Unbacked   string `json:"unbacked,omitempty"`   // why a protection would not survive a flush of nftables

	// Problems describe likely mistakes of the program, such as a missing [Attachment.Network].
	Problems []string `json:"problems,omitempty"`

	Repairs  int            `json:"repairs"`          // number of repairs since Open
	Faults   []string       `json:"faults,omitempty"` // errors of the repairs that are currently failing
	Firewall FirewallStatus `json:"firewall"`
}

// FirewallStatus describes the firewall rules of a [Host].
type FirewallStatus struct {
	Exposed []netip.Prefix `json:"exposed,omitempty"` // subnets for which the rules are in place
	Repairs int            `json:"repairs"`           // how often the rules were restored since Open
	// Restricted says that the host forwards only what its routes permit, because it is or was a gateway.
	Restricted bool `json:"restricted,omitempty"`
	// Warnings describe errors, and rules or settings of other programs that may block traffic.
	Warnings []string `json:"warnings,omitempty"`
}

// Status returns the current state of the Host. It makes no system calls.
func (h *Host) Status() Status {
	b, f := &h.bridge, h.firewall.Status()
	st := Status{
		Bridge: b.Name, Datapath: b.Datapath, Mode: Mode(b.Mode), MTU: b.MTU, Adopted: b.Adopted, Port: b.Kind, Fallback: b.Note,
		Firewall: FirewallStatus{Exposed: slices.Clone(f.Exposed), Restricted: f.Restricted, Repairs: f.Repairs, Warnings: slices.Clone(f.Trouble)},
	}
	st.Unfiltered, st.Problems = f.Unfiltered, h.problems()
	if h.gate.Unguarded != nil {
		st.Unguarded = h.gate.Unguarded.Error()
	}
	if h.cfg.Networks.IsValid() && h.gate.Unisolated != nil {
		st.Unisolated = h.gate.Unisolated.Error()
	}
	if err := cmp.Or(h.gate.Gaps(), h.routing.Gap()); err != nil {
		st.Unbacked = err.Error()
	}
	st.Repairs, st.Faults = h.reconciler.Status()
	return st
}

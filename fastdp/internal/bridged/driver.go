package bridged

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const (
	// MaxOffloads limits the offloaded addresses, because the kernel lists an FDB in quadratic time.
	MaxOffloads = 1 << 14
	// maxTargets allows for an IPv4 and an IPv6 address for each offload.
	maxTargets = 2 * MaxOffloads

	// After an update, the driver pauses for at least minPause, so that a burst of changes causes a
	// single update. It also pauses for pauseFactor times the update's duration, which limits its
	// CPU usage.
	minPause    = 2 * time.Millisecond
	maxPause    = 100 * time.Millisecond // keeps failover fast
	pauseFactor = 4

	dropsInterval = time.Second // between readings of the senders' drop counters
	retryInterval = time.Second // after an error, and between checks triggered by suspect
)

var (
	errNotRunning = errors.New("fastdp: the datapath is not running")
	errNoPorts    = fmt.Errorf("fastdp: %w: local ports belong to the bridge", errors.ErrUnsupported)
)

// Shortcut is a faster path for some of the offloaded frames.
type Shortcut interface {
	// Sync is called after every update of the kernel that may affect a remote address, from one goroutine.
	Sync(Snapshot)
}

// Config configures a Driver. Everything is required unless it says otherwise.
type Config struct {
	Forwarder *vswitch.Forwarder
	Bridge    string
	UserPort  string // the switch's port of the bridge
	Anchor    string // the kernel deletes the VXLAN devices together with this device; optional
	Port      uint16 // UDP port of the receiver that always exists
	MTU       int
	NetNS     int // file descriptor; 0 selects the namespace of the process
	MaxFlows  int
	Retention keeper.Config
	Sweep     time.Duration   // interval
	Files     *handover.Store // keeps the raw sockets between runs; optional
	Log       *slog.Logger

	// ConnUID returns the connection UID in a link protocol frame.
	ConnUID func(frame []byte) (uid uint64, ok bool)
	// Guard blocks unprotected traffic on a UDP port before its tunnel is created. Optional.
	Guard func(udp uint16) error
	// CheckTunnel is called in each sweep for each sender. Optional.
	CheckTunnel func(device string)
	// Shortcut is optional.
	Shortcut Shortcut
	// Kernel replaces Linux in a simulation; see [Simulated]. Optional.
	Kernel Opener
}

// Driver keeps the bridge and its tunnels in line with the Forwarder. It is safe for concurrent use.
type Driver struct {
	cfg        Config
	translator *translate.Translator
	keeper     *keeper.Keeper
	changes    changes
	wake       chan struct{}
	active     chan struct{} // a link that is not resting has sent a probe or a frame
	verify     atomic.Bool   // the next update reads the kernel first
	sending    atomic.Bool   // the kernel is sending frames through tunnels; see markUnreported
	suspected  atomic.Int64  // when a frame last set verify, in Unix nanoseconds
	started    atomic.Bool
	problem    atomic.Pointer[string]
	snapshot   atomic.Pointer[Snapshot]
	count      struct{ hits, misses, heartbeats, odd, loops, adopted, repairs, errors atomic.Uint64 }

	mu     sync.RWMutex // held for reading while kernel sends
	kernel kernel       // nil if the Driver is not running
}

// New returns a Driver. It starts nothing.
func New(c Config) *Driver {
	d := &Driver{cfg: c, translator: translate.New(c.Forwarder), wake: make(chan struct{}, 1), active: make(chan struct{}, 1)}
	d.keeper = keeper.New(d.translator, d, c.Retention)
	d.snapshot.Store(new(Snapshot))
	return d
}

// Translator returns the tunnels and ports on which offloads are based.
func (d *Driver) Translator() *translate.Translator { return d.translator }

// Keeper returns the Keeper of the driver's tunnels, which the caller must run.
func (d *Driver) Keeper() *keeper.Keeper { return d.keeper }

// Relays implements [keeper.Backend]. The switch handles all relayed frames.
func (d *Driver) Relays() bool { return false }

// Changed schedules an update of the kernel.
func (d *Driver) Changed(c vswitch.Change) {
	if c.Station.IsGroup() {
		return // multicast is not offloaded
	}
	d.changes.add(c)
	chans.Wake(d.wake)
}

func (d *Driver) devicesChanged() {
	d.verify.Store(true)
	d.Changed(vswitch.Change{})
}

func (d *Driver) tableDamaged() { d.count.repairs.Add(1) }

// suspect schedules a check of the kernel's state, because a frame took the slow path although it
// should have been offloaded.
func (d *Driver) suspect() {
	now, last := time.Now().UnixNano(), d.suspected.Load()
	if time.Duration(now-last).Abs() >= retryInterval && d.suspected.CompareAndSwap(last, now) {
		d.devicesChanged()
	}
}

// AddPort fails, because containers are attached to the bridge.
func (d *Driver) AddPort(context.Context, string) error { return errNoPorts }

// RemovePort does nothing.
func (d *Driver) RemovePort(context.Context, string) error { return nil }

// AcquireTunnel does nothing: the devices follow the Translator's tunnels.
func (d *Driver) AcquireTunnel(uint16) {}

// ReleaseTunnel does nothing.
func (d *Driver) ReleaseTunnel(uint16) {}

// Device returns the name of the device that encapsulates the frames of a tunnel.
func (d *Driver) Device(t *translate.Tunnel) string { return senderName(d.cfg.Bridge, t.Outer.Src) }

// Run adopts the state of a previous run and maintains it until ctx is done. It fails only at the
// start. Everything stays in the kernel when it returns. It may be called once.
func (d *Driver) Run(ctx context.Context) error {
	if d.started.Swap(true) {
		return errors.New("fastdp: Run was called before")
	}
	if d.cfg.Guard != nil {
		if err := d.cfg.Guard(d.cfg.Port); err != nil {
			return fmt.Errorf("fastdp: guard tunnel port %d: %w", d.cfg.Port, err)
		}
	}
	open := openKernel
	if d.cfg.Kernel != nil {
		open = d.cfg.Kernel.open
	}
	k, err := open(d.cfg, d)
	if err != nil {
		return fmt.Errorf("fastdp: %w", err)
	}
	defer k.close()
	defer d.cfg.Forwarder.Watch(d.Changed)()
	r, err := k.read(true)
	if err != nil {
		return fmt.Errorf("fastdp: %w", err)
	}
	p := newPlanner(d.translator, min(d.cfg.MaxFlows, MaxOffloads))
	p.adopt(r)
	p.claims = k.previousTargets()
	p.learnLocal(r, time.Now())
	d.count.adopted.Add(uint64(len(r.remote)))
	d.setKernel(k)
	defer d.setKernel(nil)
	d.keeper.Adopt(r.remnants())
	var watching sync.WaitGroup
	watching.Go(func() { d.watchDrops(ctx, k) })
	d.maintain(ctx, k, p)
	watching.Wait()
	want := p.final()
	if !maps.Equal(want.paths, p.last.paths) || !maps.Equal(want.remote, p.last.remote) || !maps.Equal(want.echoes, p.last.echoes) {
		s, err := k.write(want)
		d.publish(s)
		d.setProblem(err)
	}
	return nil
}

func (d *Driver) setKernel(k kernel) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.kernel = k
}

// maintain updates the kernel after each change, and verifies it in each sweep.
func (d *Driver) maintain(ctx context.Context, k kernel, p *planner) {
	sweep := time.NewTicker(d.cfg.Sweep)
	defer sweep.Stop()
	var again <-chan time.Time
	var swept bool
	d.changes.add(vswitch.Change{})
	for ctx.Err() == nil {
		began := time.Now()
		if macs, all := d.changes.take(); all || swept || !d.updateLocal(k, p, macs) {
			err := d.update(k, p, swept)
			d.setProblem(err)
			again = nil
			if err != nil {
				d.verify.Store(true)
				again = time.After(retryInterval)
			}
		}
		time.Sleep(min(max(pauseFactor*time.Since(began), minPause), maxPause))
		swept = false
		select {
		case <-ctx.Done():
		case <-d.wake:
		case <-again:
			d.changes.add(vswitch.Change{})
		case <-sweep.C:
			swept = true
		}
	}
}

// updateLocal handles changes of local addresses without looking at other addresses. It returns false if a
// complete update is needed.
func (d *Driver) updateLocal(k kernel, p *planner, macs []overlay.MAC) bool {
	if d.verify.Load() {
		return false
	}
	changed, ok := p.planLocal(macs)
	if !ok || len(changed) > 0 && k.writeLocal(p.last.local, changed) != nil {
		return false
	}
	s := *d.snapshot.Load()
	s.Local = p.last.local
	d.snapshot.Store(&s)
	return true
}

// update makes the kernel match a new plan. In a sweep, or if d.verify is set, it reads the kernel first.
func (d *Driver) update(k kernel, p *planner, sweep bool) error {
	suspect := d.verify.Swap(false)
	verify := suspect || sweep
	if verify {
		withPorts := suspect || p.portsDue(time.Now())
		r, err := k.read(withPorts)
		if err != nil {
			return err
		}
		if r.damaged && d.Problem() == "" {
			d.count.repairs.Add(1)
			d.cfg.Log.Warn("fastdp: tunnels were changed by another program, restoring them")
		}
		if withPorts {
			p.learnLocal(r, time.Now())
		}
		d.account(r, p, sweep)
	}

	want := p.plan(time.Now())
	want.reportUse = d.translator.OnDemand() || !d.sending.Load()
	s, err := k.write(want)
	d.publish(s)
	d.markUnreported(s, want.reportUse && err == nil)

	if verify && d.cfg.CheckTunnel != nil {
		for local := range s.Senders {
			d.cfg.CheckTunnel(senderName(d.cfg.Bridge, local))
		}
	}
	return err
}

// account adds the frames that the kernel has forwarded to the counters of their tunnels.
func (d *Driver) account(r reading, p *planner, sweep bool) {
	now, sending := time.Now(), false
	for mac, o := range d.snapshot.Load().Remote {
		sent, received := r.traffic[mac].sent, r.traffic[mac].received
		sending = sending || sent.Frames > 0
		d.count.hits.Add(sent.Frames + received.Frames)
		if received.Frames > 0 {
			p.refresh(mac, o.Peer, now)
			d.keeper.Heard(o.Remote)
		}
		if t := d.tunnelOf(o); t != nil {
			// nftables counts the outer headers too.
			overhead := uint64(outerHeader(o.Local) + udpHeader + vxlanHeader)
			t.Sent.Add(sent.Frames, sent.Bytes-min(sent.Bytes, sent.Frames*overhead))
			t.Received.Add(received.Frames, received.Bytes-min(received.Bytes, received.Frames*overhead))
			t.Use(sent.Frames)
		}
	}

	// A reading between two sweeps may cover too short a time to show that the traffic has ended.
	if sending || sweep {
		d.sending.Store(sending)
	}
}

// markUnreported tells the links whether they would miss the first frame after a pause.
//
// The watcher of first uses costs a copy of each frame's header, whichever tunnel the frame takes. In a full mesh,
// it is therefore open only while no tunnel carries frames. At other times, only the tunnels without offloads
// can rest, because their first frame passes through user space.
func (d *Driver) markUnreported(s Snapshot, watching bool) {
	unreported := map[peer.Name]bool{}
	if !watching {
		for _, o := range s.Remote {
			unreported[o.Peer] = true
		}
	}

	for _, t := range d.translator.Tunnels.All() {
		if now := unreported[t.Remote]; t.Unreported.Swap(now) != now && now {
			t.Wake()
		}
	}
}

// tunnelOf returns the tunnel of an offload, or nil if its link has closed.
func (d *Driver) tunnelOf(o Offload) *translate.Tunnel {
	for _, t := range d.translator.Tunnels.Arriving(translate.Outer{Src: o.Remote, Dst: o.Local}, o.Port) {
		if t.Remote == o.Peer {
			return t
		}
	}
	return nil
}

// used wakes the link to an address to which the kernel has begun to send frames.
func (d *Driver) used(mac overlay.MAC) {
	t := d.tunnelOf(d.snapshot.Load().Remote[mac])
	if t == nil {
		return
	}

	t.Use(1)
	if !d.sending.Swap(true) && !d.translator.OnDemand() {
		d.Changed(vswitch.Change{}) // closes the watcher
	}
}

// watchDrops makes the links verify their tunnels when this host drops tunnel packets, until ctx is done.
// A firewall that accepts packets by owner drops offloaded frames, but passes ordinary probes. The
// counters are not read while all links are resting.
func (d *Driver) watchDrops(ctx context.Context, k kernel) {
	for backoff.Sleep(ctx, dropsInterval) == nil {
		select {
		case <-ctx.Done():
			return
		case <-d.active:
		}
		if k.dropped() {
			for _, t := range d.translator.Tunnels.All() {
				t.Dropping.Store(true)
			}
		}
	}
}

// publish makes the result of an update known to the links, the status and the shortcut.
func (d *Driver) publish(s Snapshot) {
	var ports []translate.Port
	for udp, index := range s.Receivers {
		ports = append(ports, translate.Port{Number: uint32(index), Name: translate.TunnelName(udp), Role: translate.RoleTunnel, UDP: udp})
	}
	for local, index := range s.Senders {
		ports = append(ports, translate.Port{Number: uint32(index), Name: senderName(d.cfg.Bridge, local), Role: translate.RoleTunnel})
	}
	d.translator.Ports.Store(translate.NewPorts(ports))
	d.snapshot.Store(&s)
	if d.cfg.Shortcut != nil {
		d.cfg.Shortcut.Sync(s)
	}
}

func (d *Driver) setProblem(err error) {
	text := ""
	if err != nil {
		d.count.errors.Add(1)
		text = err.Error()
		if text != d.Problem() {
			d.cfg.Log.Warn("fastdp: tunnels not updated", "err", err)
		}
	}
	d.problem.Store(&text)
}

// Problem returns the error of the last update, or "".
func (d *Driver) Problem() string {
	if p := d.problem.Load(); p != nil {
		return *p
	}
	return ""
}

// Status returns the present state in the terms of the Open vSwitch back end, without the configuration, the
// ports and the links. A hit is a frame that the kernel forwarded, and a miss came from a tunnel to user space.
func (d *Driver) Status() snapshot.Datapath {
	d.mu.RLock()
	running := d.kernel != nil
	d.mu.RUnlock()
	s, c := d.snapshot.Load(), &d.count
	st := snapshot.Datapath{
		Running: running, Problem: d.Problem(), Counts: map[string]uint64{},
		Kernel: odp.DatapathStats{Hit: c.hits.Load(), Missed: c.misses.Load(), Flows: uint64(len(s.Remote) + len(s.Local))},
		Flows:  map[string]int{translate.KindToPeer.String(): len(s.Remote), translate.KindDeliver.String(): len(s.Local)},
	}
	for name, n := range map[string]*atomic.Uint64{
		"misses": &c.misses, "heartbeats": &c.heartbeats, "odd": &c.odd, "loops": &c.loops,
		"flows_adopted": &c.adopted, "repairs": &c.repairs, "upkeep_errors": &c.errors,
	} {
		if v := n.Load(); v > 0 {
			st.Counts[name] = v
		}
	}
	return st
}

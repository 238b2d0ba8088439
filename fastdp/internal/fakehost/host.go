package fakehost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/lifecycle"
)

// repairInterval is the same as on a real host.
const repairInterval = 10 * time.Second

// A Host stands in for a [hostnet.Host], whose documentation applies to the methods of the same name.
// It is safe for concurrent use.
type Host struct {
	machine *Machine
	bridge  *bridge
	cfg     hostnet.Config
	lock    io.Closer
	process *Process
	shared  bool // the process comes from Machine.Start, and outlives the Host
	sockets *sockets
	port    *tap
	wake    chan struct{}
	tasks   []task

	run      lifecycle.Run
	closed   atomic.Bool
	datapath atomic.Pointer[fastdp.Datapath]

	// records holds the attached ports, even if their workloads have exited. The mutex of the
	// machine guards it.
	records map[string]bool

	mu        sync.Mutex // taken before the mutex of the machine
	status    hostnet.Status
	observers []func(device string)
	exposure  exposure
}

var _ hostnet.Wiring = (*Host)(nil)

type task struct {
	name string
	run  func(context.Context) ([]string, error)
}

// exposure holds the host's addresses on the bridge.
type exposure struct {
	wanted  []netip.Prefix
	applied []netip.Prefix
	failed  bool // Run must try again
}

func newHost(b *bridge, c hostnet.Config, p plan) *Host {
	h := &Host{
		machine: b.machine,
		bridge:  b,
		cfg:     c,
		process: b.machine.process.Load(),
		sockets: b.openSockets(),
		wake:    make(chan struct{}, 1),
		records: map[string]bool{},
		status: hostnet.Status{
			Bridge:   b.name,
			Datapath: datapathName(b.name, p.mode),
			Mode:     p.mode,
			MTU:      p.mtu,
			Adopted:  p.previous != nil,
			Port:     "simulated",
			Fallback: p.fallback,
		},
	}
	if err := h.unisolated(); err != nil {
		h.status.Unisolated = err.Error()
	}

	h.exposure.wanted = b.machine.own.links[b.name].addrs // of the previous run
	h.exposure.applied = h.exposure.wanted

	h.shared = h.process != nil
	if !h.shared {
		h.process = newProcess(host.Handover(c.Handover, c.Store) != nil)
	}

	h.port = &tap{Handle: h.process.NewHandle(), name: b.names.TAP, mtu: p.mtu, queue: h.sockets.tap, path: b.path}
	return h
}

// unisolated returns the reason why the Host refuses the members of named networks, or nil.
func (h *Host) unisolated() error {
	switch {
	case !h.cfg.Networks.IsValid():
		return fmt.Errorf("hostnet.Config.Networks is not set: %w", errors.ErrUnsupported)
	case h.status.Mode == hostnet.ModeFastdp:
		return host.ErrBypassed
	}
	return nil
}

func (h *Host) checkOpen() error {
	if h.closed.Load() {
		return fmt.Errorf("bridge %s: %w", h.cfg.Bridge, net.ErrClosed)
	}
	return nil
}

// Status returns the current state of the Host.
func (h *Host) Status() hostnet.Status {
	h.mu.Lock()
	defer h.mu.Unlock()

	st := h.status
	st.Faults = slices.Clone(st.Faults)
	return st
}

// Expose gives the host addresses on the bridge.
func (h *Host) Expose(e hostnet.Exposure) error {
	if err := errors.Join(h.checkOpen(), e.Validate()); err != nil {
		return err
	}

	h.mu.Lock()
	changed := !slices.Equal(h.exposure.wanted, e.Addresses)
	h.exposure.wanted = slices.Clone(e.Addresses)
	err := h.applyExposure()
	h.mu.Unlock()

	if changed {
		h.Wake()
	}
	return err
}

// DisownAddresses is like its namesake in package host.
func (h *Host) DisownAddresses() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.exposure = exposure{}
}

// applyExposure adds as many of the wanted addresses as it can. The caller must hold h.mu.
func (h *Host) applyExposure() (err error) {
	x := &h.exposure
	defer func() { x.failed = err != nil }()

	if err := h.machine.Faults.take(OpExpose); err != nil {
		return err
	}

	h.machine.mu.Lock()
	defer h.machine.mu.Unlock()

	master := h.machine.own.links[h.bridge.name]
	for _, addr := range x.wanted {
		err = errors.Join(err, master.addAddress(addr))
	}
	for _, addr := range x.applied {
		if !slices.Contains(x.wanted, addr) {
			master.removeAddress(addr)
		}
	}
	x.applied = x.wanted
	return err
}

// Maintain adds a task that Run calls. It must be called before Run.
func (h *Host) Maintain(name string, run func(context.Context) (repairs []string, err error)) {
	h.tasks = append(h.tasks, task{name, run})
}

// ObserveDevices makes the Host call changed with the name of each device that has changed.
func (h *Host) ObserveDevices(changed func(name string)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.observers = append(h.observers, changed)
}

// Wake makes Run call the tasks, and reports that any device may have changed.
func (h *Host) Wake() { h.deviceChanged("") }

// WakeTasks makes Run call the tasks.
func (h *Host) WakeTasks() { chans.Wake(h.wake) }

func (h *Host) deviceChanged(name string) {
	h.mu.Lock()
	observers := h.observers
	h.mu.Unlock()

	for _, changed := range observers {
		changed(name)
	}
	h.WakeTasks()
}

// Run calls the tasks and repeats a failed Expose, until ctx is canceled.
func (h *Host) Run(ctx context.Context) error {
	if err := errors.Join(h.run.Begin(), h.checkOpen()); err != nil {
		return fmt.Errorf("hostnet: %w", err)
	}

	for ctx.Err() == nil {
		h.repair(ctx)

		select {
		case <-h.wake:
		case <-time.After(repairInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

func (h *Host) repair(ctx context.Context) {
	var faults []string

	h.mu.Lock()
	if h.exposure.failed && !h.closed.Load() {
		if err := h.applyExposure(); err != nil {
			faults = append(faults, "addresses of the host: "+err.Error())
		} else {
			h.status.Repairs++
		}
	}
	h.mu.Unlock()

	for _, t := range h.tasks {
		if _, err := t.run(ctx); err != nil {
			faults = append(faults, t.name+": "+err.Error())
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.status.Faults = faults
}

// Close releases the bridge, and removes the devices unless a workload is attached or the host is exposed.
func (h *Host) Close() error { return h.close(h.process.Alive()) }

// Abandon is like Close in a process that is killed: it removes no device that outlives a process.
func (h *Host) Abandon() error { return h.close(false) }

func (h *Host) close(cleanUp bool) (err error) {
	h.mu.Lock()
	wasClosed := h.closed.Swap(true)
	exposed := len(h.exposure.wanted) > 0
	h.mu.Unlock()
	if wasClosed {
		return nil
	}

	m, b := h.machine, h.bridge
	h.port.close()
	if !h.shared {
		h.process.Exit()
	}
	if !h.process.handover {
		b.closeSockets()
	}

	m.mu.Lock()
	delete(m.hosts, b.name)
	inUse := exposed || len(h.records) > 0
	if tap := m.own.links[b.names.TAP]; tap != nil && tap.request == nil && !h.process.handover {
		m.removeLink(tap) // a TAP device exists only while it is open
	}
	m.mu.Unlock()

	if cleanUp && !inUse {
		err = h.removeDevices()
	}
	return cmp.Or(err, h.lock.Close())
}

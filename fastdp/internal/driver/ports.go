package driver

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const (
	// userNumber is the fixed port number of the user port. If the number were assigned
	// dynamically, adopted flows that output to it could reach a different port after a restart.
	userNumber = 65000

	busyTries = 5
	busyWait  = 10 * time.Millisecond
)

// ports keeps the datapath's ports in line with the desired set. It is safe for concurrent use.
type ports struct {
	*state

	changing sync.Mutex // serializes changes in the kernel

	mu      sync.Mutex // guards the fields below
	devices map[string]bool
	tunnels map[uint16]int // by UDP port: how many links use it
}

func newPorts(s *state) *ports {
	return &ports{state: s, devices: map[string]bool{}, tunnels: map[uint16]int{s.cfg.Port: 1}}
}

// AddPort attaches a device: now if the datapath runs, otherwise as soon as it does.
func (p *ports) AddPort(ctx context.Context, device string) error {
	if device == "" || len(device) > 15 || device == p.cfg.Name {
		return fmt.Errorf("fastdp: add port %q: device cannot be a local port", device)
	}
	p.want(device, true)
	k := p.kernel.Load()
	if k == nil {
		return nil
	}
	p.changing.Lock()
	defer p.changing.Unlock()
	v, err := k.conn.Vport(ctx, device)
	if errors.Is(err, os.ErrNotExist) {
		if v, err = p.createDevice(ctx, k, device); err == nil {
			p.added(k, v)
			return nil
		}
	} else if err == nil && v.Datapath != k.index {
		err = fmt.Errorf("add port %s: it belongs to another datapath", device)
	}
	if err == nil && p.isCurrent(k, v) {
		return nil
	}
	if err != nil && !errors.Is(err, os.ErrExist) {
		p.want(device, false)
		return err
	}
	return p.read(ctx, k)
}

// RemovePort takes a device out of the datapath.
func (p *ports) RemovePort(ctx context.Context, device string) error {
	p.want(device, false)
	k := p.kernel.Load()
	if k == nil {
		return nil
	}
	p.changing.Lock()
	defer p.changing.Unlock()
	v, err := k.conn.Vport(ctx, device)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	case v.Datapath != k.index:
		return nil
	}
	if err := k.conn.DeleteVport(ctx, k.index, v.Number); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	p.removed(k, v)
	return nil
}

func (p *ports) want(device string, yes bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if yes {
		p.devices[device] = true
	} else {
		delete(p.devices, device)
	}
}

// AcquireTunnel adds a reference to the tunnel port for a UDP port. The first reference schedules
// the creation of the port.
func (p *ports) AcquireTunnel(udp uint16) {
	p.mu.Lock()
	p.tunnels[udp]++
	first := p.tunnels[udp] == 1
	p.mu.Unlock()
	if first {
		p.touchPorts()
	}
}

// ReleaseTunnel drops a reference that AcquireTunnel added.
func (p *ports) ReleaseTunnel(udp uint16) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tunnels[udp]--
	if p.tunnels[udp] <= 0 {
		delete(p.tunnels, udp)
	}
}

func (p *ports) wantedDevices() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	names := slices.Collect(maps.Keys(p.devices))
	if p.cfg.UserPort != "" {
		names = append(names, p.cfg.UserPort)
	}
	slices.Sort(names)
	return names
}

func (p *ports) wantedTunnels() []uint16 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Keys(p.tunnels))
}

// reconcile tries to create the missing ports, and then rereads the list of ports from the kernel.
func (p *ports) reconcile(ctx context.Context, k *kernel) error {
	p.changing.Lock()
	defer p.changing.Unlock()
	have := map[string]bool{}
	for v, err := range k.conn.Vports(ctx, k.index) {
		if err != nil {
			return err
		}
		have[v.Name] = true
	}
	var errs []error
	for _, udp := range p.wantedTunnels() {
		if !have[translate.TunnelName(udp)] {
			errs = append(errs, p.createTunnel(ctx, k, udp))
		}
	}
	for _, name := range p.wantedDevices() {
		if !have[name] {
			_, err := p.createDevice(ctx, k, name)
			errs = append(errs, err)
		}
	}
	for _, err := range errs {
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			p.cfg.Log.Warn("fastdp: port not added", "err", err)
			p.count.portErrors.Add(1)
		}
	}
	return p.read(ctx, k)
}

// createTunnel creates a tunnel port. It prefers a VXLAN device that is attached like other devices,
// because a VXLAN vport cannot limit its source ports.
func (p *ports) createTunnel(ctx context.Context, k *kernel, udp uint16) (err error) {
	if err := p.guard(udp); err != nil {
		return err
	}
	spec := odp.VportSpec{Name: translate.TunnelName(udp), Type: odp.Netdev, UpcallPIDs: k.sockets.Load().of(translate.RoleTunnel)}
	device := odp.TunnelDevice{Name: spec.Name, Kind: odp.VXLAN, Port: udp, SourcePorts: [2]uint16{translate.FirstSourcePort, translate.LastSourcePort}}
	for try := 0; ; try++ {
		err = k.conn.CreateTunnelDevice(ctx, device)
		if !errors.Is(err, syscall.EADDRINUSE) || try == busyTries {
			break
		}
		if err := backoff.Sleep(ctx, busyWait); err != nil { // some kernels free the UDP port of a deleted tunnel later
			return err
		}
	}
	if err == nil || errors.Is(err, os.ErrExist) {
		if _, err = k.conn.CreateVport(ctx, k.index, spec); !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	spec.Type, spec.DstPort = odp.VXLAN, udp
	_, err = k.conn.CreateVport(ctx, k.index, spec)
	return err
}

// guard blocks all traffic on a UDP port except for protected tunnels.
func (p *ports) guard(udp uint16) error {
	if p.cfg.Guard == nil {
		return nil
	}
	if err := p.cfg.Guard(udp); err != nil {
		return fmt.Errorf("guard tunnel port %d: %w", udp, err)
	}
	return nil
}

func (p *ports) createDevice(ctx context.Context, k *kernel, name string) (odp.Vport, error) {
	spec := odp.VportSpec{Name: name, Type: odp.Netdev, UpcallPIDs: k.sockets.Load().of(translate.RoleLocal)}
	if name == p.cfg.UserPort {
		spec.Number = userNumber
	}
	return k.conn.CreateVport(ctx, k.index, spec)
}

func (p *ports) describe(v odp.Vport) translate.Port {
	role, udp := translate.RoleOf(v, p.cfg.UserPort, p.cfg.HostPort)
	return translate.Port{Number: v.Number, Name: v.Name, Role: role, UDP: udp, Ifindex: v.Ifindex}
}

// isCurrent reports whether a vport is known and has the right upcall sockets.
func (p *ports) isCurrent(k *kernel, v odp.Vport) bool {
	port := p.describe(v)
	return p.translator.Ports.Load().ByNumber[v.Number] == port && slices.Equal(v.UpcallPIDs, k.sockets.Load().of(port.Role))
}

// explains reports whether a vport event agrees with the recorded ports and can be ignored. This
// holds for the events that AddPort and RemovePort cause, so attaching a container does not trigger
// a dump of all ports.
func (p *ports) explains(k *kernel, change odp.Change, v odp.Vport) bool {
	p.changing.Lock()
	defer p.changing.Unlock()
	if change != odp.Deleted {
		return p.isCurrent(k, v)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	_, known := p.translator.Ports.Load().ByNumber[v.Number]
	return !known && !p.devices[v.Name] && p.describe(v).Role == translate.RoleLocal
}

// added records a new vport. The caller holds changing.
func (p *ports) added(k *kernel, v odp.Vport) {
	byNumber := maps.Clone(p.translator.Ports.Load().ByNumber)
	byNumber[v.Number] = p.describe(v)
	p.store(k, slices.Collect(maps.Values(byNumber)))
}

// removed records that a vport is gone. The caller holds changing.
func (p *ports) removed(k *kernel, v odp.Vport) {
	byNumber := maps.Clone(p.translator.Ports.Load().ByNumber)
	delete(byNumber, v.Number)
	p.store(k, slices.Collect(maps.Values(byNumber)))
}

// read reads the ports of the datapath and corrects their upcall sockets. The caller holds changing.
func (p *ports) read(ctx context.Context, k *kernel) error {
	var list []translate.Port
	for v, err := range k.conn.Vports(ctx, k.index) {
		if err != nil {
			return err
		}
		port := p.describe(v)
		list = append(list, port)
		if pids := k.sockets.Load().of(port.Role); !slices.Equal(v.UpcallPIDs, pids) {
			if _, err := k.conn.SetUpcallPIDs(ctx, k.index, v.Number, pids...); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
	}
	p.store(k, list)
	return nil
}

// store publishes the ports if they have changed. The caller holds changing.
func (p *ports) store(k *kernel, list []translate.Port) {
	now, before := translate.NewPorts(list), p.translator.Ports.Load()
	if !now.Equal(before) {
		p.translator.Ports.Store(now)
		p.forget(k, before.Changed(now))
	}
}

// forget removes the FDB entries and flows of port numbers that were deleted or reassigned.
func (p *ports) forget(k *kernel, numbers []uint32) {
	p.translator.FDB.RemoveIf(func(_ overlay.MAC, s translate.Station) bool { return slices.Contains(numbers, s.Port) })
	w := newWriter(p.state, k.conn, k.index)
	for _, key := range p.flows.Keys() {
		if key.Kind.MatchesPort() && slices.Contains(numbers, key.Port) {
			w.remove(key)
		}
	}
	if err := w.flush(context.Background()); err != nil { // the next sweep removes them
		p.cfg.Log.Warn("fastdp: flows of removed ports not deleted", "err", err)
	}
	p.Changed(vswitch.Change{})
}

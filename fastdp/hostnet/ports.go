package hostnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/wiring"
)

// datapathTimeout is the deadline for adding a port to the datapath or removing it.
const datapathTimeout = 5 * time.Second

// portTable keeps the host's ends of the containers' veth pairs connected to the bridge.
type portTable struct {
	bridge   *wiring.Bridge
	datapath atomic.Pointer[fastdp.Datapath] // set only in ModeFastdp

	mu   sync.Mutex
	list []*port // sorted by name
}

// port is the host's end of a veth pair, or the TAP device of a virtual machine.
type port struct {
	name string

	mu      sync.Mutex // held while the device is changed; guards the fields below
	hairpin bool
	guest   net.HardwareAddr // of the virtual machine, if the port is a TAP device
	joined  bool             // added to the datapath, which restores the port by itself from then on
	removed bool
}

// adopt adds the ports of previous runs.
func (t *portTable) adopt(b *wiring.Bridge, links wiring.Links, found []string, attached []Attachment) {
	t.bridge = b
	for _, name := range found {
		t.get(name)
	}
	for _, a := range attached {
		if a.Port != "" {
			p, _ := t.get(a.Port)
			p.hairpin = a.Hairpin
		}
	}
	for _, p := range t.list {
		p.guest = links.ByName[p.name].Guest()
	}
}

// get returns the entry for a port. It adds one if necessary.
func (t *portTable) get(name string) (p *port, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i, known := slices.BinarySearchFunc(t.list, name, func(p *port, name string) int { return strings.Compare(p.name, name) })
	if !known {
		t.list = slices.Insert(t.list, i, &port{name: name})
	}
	return t.list[i], known
}

// lock is like get, but returns the entry with its mutex held.
func (t *portTable) lock(name string) (p *port, known bool) {
	for {
		p, known = t.get(name)
		if p.mu.Lock(); !p.removed {
			return p, known
		}
		p.mu.Unlock()
	}
}

// forget deletes an entry. The caller must hold p.mu.
func (t *portTable) forget(p *port) {
	p.removed = true
	t.mu.Lock()
	defer t.mu.Unlock()
	t.list = slices.DeleteFunc(t.list, func(q *port) bool { return q == p })
}

func (t *portTable) all() []*port {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.list)
}

func (t *portTable) names() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	names := make([]string, len(t.list))
	for i, p := range t.list {
		names[i] = p.name
	}
	return names
}

// begin suspends the repair of a port while it is being attached. The caller must call finish.
func (t *portTable) begin(a Attachment) (finish func(ctx context.Context, attached bool) error) {
	p, known := t.lock(a.Port)
	return func(ctx context.Context, attached bool) error {
		defer p.mu.Unlock()
		if attached {
			p.hairpin, p.guest = a.Hairpin, nil
			if a.TAP {
				p.guest, _ = device.PeerMAC(p.name) // another program may have deleted the device already
			}
		}
		if attached || known {
			return nil
		}
		t.forget(p)
		return t.leave(context.WithoutCancel(ctx), p.name)
	}
}

// remove deletes a port's veth pair.
func (t *portTable) remove(ctx context.Context, name string) error {
	p, known := t.lock(name)
	defer p.mu.Unlock()
	p.joined = false
	err := errors.Join(t.leave(ctx, name), device.RemovePair(name))
	if err == nil || !known {
		t.forget(p)
	}
	return err
}

// useDatapath makes d the datapath of the ports, and adds the existing ports to it. They must be
// added before the datapath runs, or it would interrupt their traffic.
func (t *portTable) useDatapath(d *fastdp.Datapath) error {
	t.datapath.Store(d)
	links, err := wiring.ReadLinks()
	for _, p := range t.all() {
		if links.Port(p.name) {
			p.mu.Lock()
			p.joined = t.join(context.Background(), p.name) == nil // repair retries and reports the error
			p.mu.Unlock()
		}
	}
	return err
}

// join adds a port to the datapath.
func (t *portTable) join(ctx context.Context, name string) error {
	d := t.datapath.Load()
	if d == nil {
		return fmt.Errorf("mode %s requires a call of NewDatapath", ModeFastdp)
	}
	ctx, cancel := context.WithTimeout(ctx, datapathTimeout)
	defer cancel()
	return d.AddPort(ctx, name)
}

// leave removes a port from the datapath, if there is one.
func (t *portTable) leave(ctx context.Context, name string) error {
	d := t.datapath.Load()
	if d == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, datapathTimeout)
	defer cancel()
	return d.RemovePort(ctx, name)
}

// repair reconnects the ports that another program has changed. It skips ports that are being
// attached or detached.
func (t *portTable) repair(ctx context.Context, links wiring.Links) (done device.Changes, err error) {
	var errs []error
	mtu := t.bridge.PortMTU(links)
	for _, p := range t.all() {
		if !links.Port(p.name) || !p.mu.TryLock() {
			continue
		}
		changes, err := t.repairPort(ctx, p, links, mtu)
		p.mu.Unlock()
		if len(changes) > 0 {
			done = append(done, fmt.Sprintf("%s: %v", p.name, changes))
		}
		if errors.Is(err, device.ErrNoDevice) || errors.Is(err, os.ErrNotExist) {
			if exists, _ := device.Exists(p.name); !exists { // the container has just exited
				continue
			}
		}
		errs = append(errs, err)
	}
	return done, errors.Join(errs...)
}

func (t *portTable) repairPort(ctx context.Context, p *port, links wiring.Links, mtu int) (done device.Changes, err error) {
	if p.removed {
		return nil, nil
	}
	b := t.bridge
	want := device.Settings{Name: p.name, Bridge: b.Name, Hairpin: p.hairpin, MTU: mtu, Owner: b.Name, Guest: p.guest}
	if b.Mode == wiring.ModeDirect {
		want.Bridge, want.Free = "", links.OnBridge(p.name) // a run in another mode connected it to a bridge
	}
	if !want.Fits(links.ByName[p.name], links.ByName[b.Name].Index) {
		done, err = device.Configure(want)
	}
	if err == nil && !p.joined && t.datapath.Load() != nil {
		err = t.join(ctx, p.name)
		p.joined = err == nil
	}
	return done, err
}

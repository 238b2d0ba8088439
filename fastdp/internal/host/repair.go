package host

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/repair"
)

// portSettings are the settings that all ports of the bridge depend on.
type portSettings struct {
	known  bool // markPorts has succeeded at least once
	bridge int  // the index of the bridge, or 0 if it is missing
	mtu    int
}

// markPorts is the task that precedes the tasks of the ports. It marks all ports if their shared settings have changed.
func (h *Host) markPorts(context.Context) ([]string, error) {
	links, err := h.reconciler.Select(h.bridge.Name)
	mtu, errMTU := h.bridge.ReadPortMTU()
	if err := errors.Join(err, errMTU, h.findLANPort()); err != nil {
		return nil, err
	}
	h.followPeerGuard()
	if now := (portSettings{true, links.ByName[h.bridge.Name].Index, mtu}); now != h.shared {
		h.shared = now
		h.devices.MarkAll()
	}
	return nil, nil
}

// deviceNames returns the names of all network devices of the host.
func (h *Host) deviceNames() []string {
	links, _ := h.reconciler.Links() // markPorts reports the error
	return slices.Collect(maps.Keys(links.ByName))
}

// portTask returns the repair task for a port of the bridge or for the bridge's own interface, and otherwise nil.
func (h *Host) portTask(name string) repair.Task {
	links, err := h.reconciler.Select(name)
	if err != nil {
		return func(context.Context) ([]string, error) { return nil, err }
	}
	l, exists := links.ByName[name]
	bridge := h.shared.bridge
	switch p := h.ports.find(name); {
	case !exists, !h.shared.known:
		return nil
	case p != nil && canBePort(l):
		return func(ctx context.Context) ([]string, error) { return h.repairPort(ctx, p, links) }
	case l.Index == bridge, l.Master == bridge && bridge != 0 && !checks.IsUplink(name):
		return func(context.Context) ([]string, error) { return h.repairFilter(l) }
	case h.gate.Filtered(l.Index): // it has left the bridge
		return func(context.Context) ([]string, error) { return nil, h.gate.Unfilter(l.Name, l.Index) }
	}
	return nil
}

func (h *Host) repairFilter(l device.Link) (done []string, err error) {
	repaired, err := h.gate.Filter(l.Name, l.Index)
	if repaired {
		done = []string{"tc filters restored"}
	}
	return done, err
}

// repairPort reconnects a port that another program has changed. It skips a port that is being attached or detached.
func (h *Host) repairPort(ctx context.Context, p *port, links wiring.Links) (done []string, err error) {
	if !p.mu.TryLock() {
		return nil, nil
	}
	defer p.mu.Unlock()
	r := h.record(p.name)
	if !r.Attached {
		return nil, nil
	}
	l := links.ByName[p.name]
	if r.link.isForeign(l) {
		return h.evict(ctx, p)
	}
	if done, err = h.repairFilter(l); err != nil {
		return done, err
	}
	if err = h.serveDHCP(r, l.Index); err != nil {
		return done, err
	}
	b := &h.bridge
	want := device.Settings{Name: p.name, Bridge: b.Name, Hairpin: r.link.hairpin, MTU: h.shared.mtu, Owner: b.Name}
	want.Index = l.Index
	want.Down = r.link.suspended
	if r.TAP {
		want.Guest = r.MAC
	}
	if b.Mode == wiring.ModeDirect {
		want.Bridge, want.Free = "", links.OnBridge(p.name) // a run in another mode connected it to a bridge
	}
	if !want.Fits(l, h.shared.bridge) {
		var changes device.Changes
		changes, err = device.Configure(want)
		done = append(done, changes...)
	}
	if err == nil && !p.joined && h.ports.datapath.Load() != nil {
		err = h.ports.join(ctx, p.name)
		p.joined = err == nil
	}
	if errors.Is(err, device.ErrNoDevice) || errors.Is(err, os.ErrNotExist) {
		if exists, _ := device.Exists(p.name); !exists { // the container has just exited
			return done, nil
		}
	}
	return done, err
}

// repairRouting is the repair task for the routing rules of the backstop.
func (h *Host) repairRouting(context.Context) (done []string, err error) {
	repaired, err := h.applyRouting()
	if repaired {
		done = []string{"rules restored"}
	}
	return done, err
}

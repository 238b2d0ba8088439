package hostnet

import (
	"context"
	"errors"
	"os"

	"github.com/overweave/overweave/internal/host/backstop"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/portguard"
	"github.com/overweave/overweave/internal/host/repair"
	"github.com/overweave/overweave/internal/host/wiring"
)

// portPass is one comparison of the host's devices with the records of the ports.
type portPass struct {
	*Host
	links wiring.Links
	// filter is the backstop for a port in the default network.
	filter backstop.Filter
}

// portTasks yields a repair task for each port of the bridge, and for the bridge's own interface.
func (h *Host) portTasks(yield func(string, repair.Task) bool) {
	links, err := h.reconciler.Links()
	if err != nil {
		yield("", func(context.Context) ([]string, error) { return nil, err })
		return
	}
	pass, bridge := portPass{h, links, h.defaultFilter()}, links.ByName[h.bridge.Name].Index
	for _, l := range links.ByIndex {
		var task repair.Task
		switch p := h.ports.find(l.Name); {
		case p != nil && links.Port(l.Name):
			task = func(ctx context.Context) ([]string, error) { return pass.repairPort(ctx, p, l) }
		case l.Index == bridge, l.Master == bridge && bridge != 0 && !portguard.IsUplink(l.Name):
			// The host and the ports of other programs are in the default network.
			f := pass.filter
			f.IsBridge = l.Index == bridge && f.Range.IsValid()
			task = func(context.Context) ([]string, error) { return h.repairFilter(l, f) }
		case h.backstop.Filtered(l.Index): // it has left the bridge
			task = func(context.Context) ([]string, error) { return h.repairFilter(l, backstop.Filter{}) }
		default:
			continue
		}
		if !yield(l.Name, task) {
			return
		}
	}
}

func (h *Host) repairFilter(l device.Link, f backstop.Filter) (done []string, err error) {
	repaired, err := h.backstop.SetFilter(l.Name, l.Index, f)
	if repaired {
		done = []string{"tc filters restored"}
	}
	return done, err
}

// repairPort reconnects a port that another program has changed. It skips a port that is being attached or detached.
func (pass portPass) repairPort(ctx context.Context, p *port, l device.Link) (done []string, err error) {
	if !p.mu.TryLock() {
		return nil, nil
	}
	defer p.mu.Unlock()
	if p.record.Port == "" {
		return nil, nil
	}
	if done, err = pass.repairFilter(l, pass.filterFor(p.record, pass.filter)); err != nil {
		return done, err
	}
	b := &pass.bridge
	want := device.Settings{Name: p.name, Bridge: b.Name, Hairpin: p.record.Hairpin, MTU: b.PortMTU(pass.links), Owner: b.Name}
	if p.record.TAP {
		want.Guest = p.record.MAC
	}
	if b.Mode == wiring.ModeDirect {
		want.Bridge, want.Free = "", pass.links.OnBridge(p.name) // a run in another mode connected it to a bridge
	}
	if !want.Fits(l, pass.links.ByName[b.Name].Index) {
		var changes device.Changes
		changes, err = device.Configure(want)
		done = append(done, changes...)
	}
	if err == nil && !p.joined && pass.ports.datapath.Load() != nil {
		err = pass.ports.join(ctx, p.name)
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

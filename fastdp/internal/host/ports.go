package host

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
)

// datapathTimeout is the deadline for adding a port to the datapath or removing it.
const datapathTimeout = 5 * time.Second

// portTable holds the locks of the ports, and the settings of their links. The gate has their protection.
type portTable struct {
	datapath atomic.Pointer[fastdp.Datapath] // set only in wiring.ModeDirect

	mu     sync.Mutex // guards byName
	byName map[string]*port
}

// port is the host's end of a veth pair, or the TAP device of a virtual machine.
type port struct {
	name string

	mu      sync.Mutex   // held while the port is changed; guards the fields below
	link    linkSettings // writers hold the table's mutex too, so readers may hold either
	joined  bool         // added to the datapath, which restores the port by itself from then on
	removed bool         // from the table
}

// load fills the table with the ports of previous runs.
func (t *portTable) load(records []record) {
	t.byName = map[string]*port{}
	for _, r := range records {
		t.byName[r.Name] = &port{name: r.Name, link: r.link}
	}
}

// setLink replaces the settings of a locked port.
func (t *portTable) setLink(p *port, link linkSettings) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p.link = link
}

// find returns the entry for a port, or nil.
func (t *portTable) find(name string) *port {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byName[name]
}

// link returns the settings of a port, which are zero if there is no such port.
func (t *portTable) link(name string) linkSettings {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.byName[name]; p != nil {
		return p.link
	}
	return linkSettings{}
}

// lock returns the locked entry for a port. It adds an entry without a record if necessary.
func (t *portTable) lock(name string) *port {
	for {
		t.mu.Lock()
		p := t.byName[name]
		if p == nil {
			p = &port{name: name}
			t.byName[name] = p
		}
		t.mu.Unlock()
		p.mu.Lock()
		if !p.removed {
			return p
		}
		p.mu.Unlock()
	}
}

// unlock unlocks an entry, and removes the entry if it has no record.
func (t *portTable) unlock(p *port) {
	defer p.mu.Unlock()
	p.removed = !p.link.wanted
	if p.removed {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.byName, p.name)
	}
}

// names returns the sorted names of the ports.
func (t *portTable) names() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Sorted(maps.Keys(t.byName))
}

// useDatapath makes d the datapath of the ports, and adds the existing ports to it. They must be
// added before the datapath runs, or it would interrupt their traffic.
func (t *portTable) useDatapath(d *fastdp.Datapath) error {
	t.datapath.Store(d)
	links, err := wiring.ReadLinks()
	for _, name := range t.names() {
		if links.Port(name) {
			p := t.lock(name)
			p.joined = t.join(context.Background(), name) == nil // repair retries and reports the error
			t.unlock(p)
		}
	}
	return err
}

// join adds a port to the datapath.
func (t *portTable) join(ctx context.Context, name string) error {
	d := t.datapath.Load()
	if d == nil {
		return fmt.Errorf("mode %s requires a call of NewDatapath", wiring.ModeDirect)
	}
	ctx, cancel := context.WithTimeout(ctx, datapathTimeout)
	defer cancel()
	return d.AddPort(ctx, name)
}

// leave removes a locked port from the datapath, if there is one.
func (t *portTable) leave(ctx context.Context, p *port) error {
	d := t.datapath.Load()
	if d == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, datapathTimeout)
	defer cancel()
	p.joined = false
	return d.RemovePort(ctx, p.name)
}

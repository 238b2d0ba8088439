package hostnet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/host/portguard"
	"github.com/overweave/overweave/internal/host/repair"
	"github.com/overweave/overweave/internal/host/wiring"
)

// datapathTimeout is the deadline for adding a port to the datapath or removing it.
const datapathTimeout = 5 * time.Second

// portTable holds the records of the ports, and the nftables tables that filter at the ports.
type portTable struct {
	datapath atomic.Pointer[fastdp.Datapath] // set only in ModeFastdp

	mu      sync.Mutex // guards the fields below
	byName  map[string]*port
	hosts   map[string]record // index of the records with a hostInterface, by port name
	filters *portguard.Tables
}

// port is the host's end of a veth pair, or the TAP device of a virtual machine.
type port struct {
	name string

	mu      sync.Mutex // held while the port is changed; guards the fields below
	record  record     // writers hold the table's mutex too, so readers may hold either
	joined  bool       // added to the datapath, which restores the port by itself from then on
	removed bool       // from the table
}

// load fills the table with the records of previous runs.
func (t *portTable) load(records map[string]record) {
	t.byName, t.hosts = map[string]*port{}, map[string]record{}
	for name, r := range records {
		t.byName[name] = &port{name: name, record: r}
		t.index(name, r)
	}
}

// keepFilters creates the owners of the nftables tables.
func (t *portTable) keepFilters(loop *repair.Loop, bridge string) {
	t.filters = portguard.Keep(loop, portguard.TablesConfig{Bridge: bridge, Lock: &t.mu, Ports: func(yield func(portguard.Port) bool) {
		for _, p := range t.byName {
			if p.record.Port != "" && !yield(p.record.filtered()) {
				return
			}
		}
	}})
}

func (t *portTable) index(name string, r record) {
	delete(t.hosts, name)
	if _, isHost := r.hostInterface(); isHost {
		t.hosts[name] = r
	}
}

// set replaces the record of a locked port, and updates the nftables tables. It returns the previous record,
// and whether the host has gained its first member of a named network or lost its last.
func (t *portTable) set(p *port, r record) (before record, firstOrLast bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before, p.record = p.record, r
	t.index(p.name, r)
	hadMembers := t.filters.HasMembers()
	err = t.filters.Change(before.filtered(), r.filtered())
	return before, hadMembers != t.filters.HasMembers(), err
}

// find returns the entry for a port, or nil.
func (t *portTable) find(name string) *port {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byName[name]
}

// record returns the record of a port, which is zero if there is no such port.
func (t *portTable) record(name string) record {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.byName[name]; p != nil {
		return p.record
	}
	return record{}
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
		if p.mu.Lock(); !p.removed {
			return p
		}
		p.mu.Unlock()
	}
}

// unlock unlocks an entry, and removes the entry if it has no record.
func (t *portTable) unlock(p *port) {
	defer p.mu.Unlock()
	if p.removed = p.record.Port == ""; p.removed {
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
		return fmt.Errorf("mode %s requires a call of NewDatapath", ModeFastdp)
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

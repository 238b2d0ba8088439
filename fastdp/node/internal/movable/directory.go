package movable

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// Config configures a Directory.
type Config struct {
	Bus      gossip.Bus
	Calls    *rpc.Service
	Store    *store.Store
	Pools    overlayip.Pools
	Networks *network.Registry // nil if there are no IPv4 addresses
	Expected []netip.Addr      // as for Expect
	// Established says that this host has had workloads before this run.
	Established bool
	// WeaveNetPeers returns the neighbours that run Weave Net, which has no records and answers no calls.
	WeaveNetPeers func() []peer.Name
	// GatewayUses returns the shared gateways of this host's workloads, each with one of its users.
	GatewayUses func() map[netip.Prefix]workload.Record
	// Changed is called with the ID of a record that has changed. It must not block.
	Changed func(id string)
	Log     *slog.Logger
}

// A Directory is this host's copy of all records. Every host stores them, so a record outlives its own host. It is
// safe for concurrent use.
type Directory struct {
	cfg          Config
	shared       *gossip.Map
	synced       chan struct{} // closed after the first synchronization, or syncTimeout
	informed     atomic.Bool   // see known.go
	ringSeen     chan struct{}
	republishDue chan struct{}
	holdDue      chan struct{}
	movedDue     chan struct{}

	holding  *semaphore.Weighted // held while addresses are allocated or freed, which may need other peers; taken before mu
	reported []byte              // this run's last report on gateways; guarded by holding

	mu       sync.Mutex
	entries  map[string]entry
	byAddr   map[netip.Addr][]string      // the IDs of the live records
	outdated map[string]bool              // the IDs for which the shared map may lack the latest record
	waiting  map[string]bool              // the IDs whose requests are in awaitReturn
	moved    map[string]bool              // the IDs that are new in this run, or have a new host
	chosen   map[*netip.Prefix]netip.Addr // the gateways that requests in progress have chosen
	taken    []netip.Addr                 // the gateways of this host's workloads that have another owner
}

// Open loads the stored records, and reserves their addresses. Call it before the allocator is used.
func Open(c Config) (*Directory, error) {
	shared, err := gossip.NewMap(gossip.MapConfig{Bus: c.Bus, Channel: channel})
	if err != nil {
		return nil, err
	}
	d := &Directory{
		cfg: c, shared: shared, synced: make(chan struct{}), republishDue: make(chan struct{}, 1), holdDue: make(chan struct{}, 1),
		entries: map[string]entry{}, byAddr: map[netip.Addr][]string{}, outdated: map[string]bool{}, holding: semaphore.NewWeighted(1),
		waiting: map[string]bool{},
		chosen:  map[*netip.Prefix]netip.Addr{}, moved: map[string]bool{}, movedDue: make(chan struct{}, 1),
	}
	d.ringSeen = make(chan struct{}, 1)

	stored, err := c.Store.Movables()
	if err != nil {
		return nil, err
	}
	for _, data := range stored {
		e, err := decode(data)
		if err != nil {
			return nil, fmt.Errorf("read a movable workload in the state file: %w: %w", boltfile.ErrDamaged, err)
		}
		d.insert(e)
		d.outdated[e.ID] = true
	}
	d.informed.Store(c.Established || len(stored) > 0 || c.Store.Get(store.KeyInformed, new(bool)))

	if err := d.announceExpected(c.Expected); err != nil {
		return nil, err
	}
	d.exclude()
	return d, nil
}

// Run replicates the records and holds their addresses until ctx is canceled.
func (d *Directory) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { d.follow(ctx) })
	wg.Go(func() { d.becomeInformed(ctx) })
	wg.Go(func() { d.retireWitnesses(ctx) })
	wg.Go(func() { d.followExpected(ctx) })
	wg.Go(func() { d.followReports(ctx) })
	wg.Go(func() { d.republish(ctx) })
	wg.Go(func() { d.holdAddresses(ctx) })
	wg.Go(func() { d.expire(ctx) })
	return d.shared.Run(ctx)
}

// Get returns the record with an ID, or the zero Record.
func (d *Directory) Get(id string) Record { return d.entry(id).Record }

func (d *Directory) entry(id string) entry {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.entries[id]
}

// IsHere reports whether a record says that this host has the workload.
func (d *Directory) IsHere(r Record) bool {
	return r.Live() && !r.isGateway() && r.Host == d.cfg.Bus.Self().Name
}

// Workloads returns the live records of workloads that match, sorted by ID. match must not call d, except for IsHere.
func (d *Directory) Workloads(match func(Record) bool) []Record {
	return d.list(func(r Record) bool { return r.Live() && !r.isGateway() && match(r) })
}

func (d *Directory) list(match func(Record) bool) (records []Record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.entries {
		if match(e.Record) {
			records = append(records, e.Record)
		}
	}
	slices.SortFunc(records, func(a, b Record) int { return strings.Compare(a.ID, b.ID) })
	return records
}

// WithAddress returns the record of the workload or the shared gateway that has an address, or the zero Record.
func (d *Directory) WithAddress(addr netip.Addr) Record {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ids := d.byAddr[addr]; len(ids) > 0 {
		return d.entries[ids[0]].Record
	}
	return Record{}
}

// Assign starts the next term of a record on a host.
//
// Like Revise and End, it does nothing if a later term has arrived since the caller read r. The change takes
// effect even if it returns an error, because the error means only that the record is not on the disk yet.
func (d *Directory) Assign(r Record, to gossip.Member) error { return d.put(r.nextTerm(to)) }

func (r Record) nextTerm(host gossip.Member) Record {
	r.Term++
	r.Revision = 0
	r.Host = host.Name
	r.Nickname = host.Nickname
	return r
}

// Revise replaces the identity of a workload on this host.
func (d *Directory) Revise(r Record, identity Identity) error {
	if r.Identity.Equal(identity) {
		return nil
	}
	return d.put(r.withIdentity(identity))
}

// End records that a workload was detached. It keeps the term, so that a concurrent move takes precedence.
func (d *Directory) End(r Record) error {
	r.Revision = max(r.Revision+1, endedRevision)
	r.Changed = nil
	r.Ended = time.Now().UnixMilli()
	r.Identity = Identity{}
	return d.put(r)
}

func (d *Directory) put(r Record) error {
	publish, err := d.stage(r)
	if err != nil {
		return err
	}
	return publish()
}

// stage changes a record on this host. Other hosts learn of the change when the caller calls publish, which
// also waits for the disk.
func (d *Directory) stage(r Record) (publish func() error, err error) {
	encoded, _ := json.Marshal(r) // plain values
	e, err := decode(encoded)
	if err != nil {
		return nil, fmt.Errorf("record of %s: %w", r.ID, err)
	}

	changed := d.merge(e)
	return func() error {
		if changed {
			d.publish(d.entry(e.ID))
		}
		return d.cfg.Store.Flush()
	}, nil
}

// Encoded returns the record with an ID for another host's [Directory.Learn], or nil.
func (d *Directory) Encoded(id string) json.RawMessage { return d.entry(id).encoded }

// Learn merges a record from another host. It ignores a malformed record.
func (d *Directory) Learn(encoded json.RawMessage) {
	if e, err := decode(encoded); err == nil {
		d.merge(e)
	}
}

// merge adopts the parts of an entry that are later than the known entry, and reports whether there were any.
func (d *Directory) merge(e entry) (later bool) {
	d.mu.Lock()
	merged, later := join(d.entries[e.ID], e)
	if later {
		d.insert(merged)
		d.cfg.Store.PutMovableLater(e.ID, merged.encoded)
	}
	d.mu.Unlock()
	if !later {
		return false
	}

	if !slices.Equal(merged.encoded, e.encoded) { // no other host may have this combination
		d.markOutdated(e.ID)
	}
	d.cfg.Changed(e.ID)
	return true
}

// insert adds or replaces an entry. The caller holds mu.
func (d *Directory) insert(e entry) {
	if e.Host != d.entries[e.ID].Host {
		d.noteMove(e.ID)
	}

	before := d.entries[e.ID].Addresses
	d.entries[e.ID] = e
	if slices.Equal(before, e.Addresses) && !e.isGateway() { // a gateway may have started to retire
		return
	}
	for _, p := range before {
		d.byAddr[p.Addr()] = slices.DeleteFunc(d.byAddr[p.Addr()], func(id string) bool { return id == e.ID })
		if len(d.byAddr[p.Addr()]) == 0 {
			delete(d.byAddr, p.Addr())
		}
	}
	for _, p := range e.Addresses {
		d.byAddr[p.Addr()] = append(d.byAddr[p.Addr()], e.ID)
	}

	// A pass of hold reads all records, so a pass for each restored workload would take quadratic time.
	urgent := func(p netip.Prefix) bool { return !d.canWaitForHold(p.Addr(), e.Host) }
	if len(before) > 0 || e.isGateway() || slices.ContainsFunc(e.Addresses, urgent) {
		chans.Wake(d.holdDue)
	}
}

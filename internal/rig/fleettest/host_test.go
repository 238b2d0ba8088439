package fleettest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// A host is a machine. Its disk and its containers outlive the runs of its daemon.
type host struct {
	name      peer.Name
	nickname  string
	permanent bool
	disk      disk
	backends  map[string]network.Backend // by container
	received  atomic.Int64               // bytes, in all runs

	addrs    *ipam.Allocator
	networks *network.Registry
	stop     func()
}

func (h *host) String() string { return h.nickname }

// start starts the daemon of a host.
func (f *fleet) start(h *host) {
	self := gossip.Member{Name: h.name, UID: peer.UID(f.rand.Uint64()), Nickname: h.nickname}
	node := f.bus.Node(self)
	bus := meteredBus{node, []*atomic.Int64{&h.received, &f.traffic}}
	log := slog.New(slog.NewTextHandler(&f.log, nil)).With("host", h.nickname)
	var err error
	h.addrs, err = ipam.New(ipam.Config{
		Bus: bus, Universe: f.universe, Store: &h.disk, ReclaimAfter: day, Log: log,
		Targets: func() int { return 2 }, Rand: rand.New(rand.NewPCG(uint64(self.UID), 0)),
	})
	require.NoError(f.t, err)
	h.networks, err = network.New(network.Config{
		Bus: bus, IPAM: h.addrs, Log: log,
		Store: diskRecords{&h.disk},
	})
	require.NoError(f.t, err)
	h.announceBackends()

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { assert.NoError(f.t, h.addrs.Run(ctx)) })
	wg.Go(func() { assert.NoError(f.t, h.networks.Run(ctx)) })
	node.Start()
	h.stop = sync.OnceFunc(func() {
		h.disk.repair()
		node.Crash()
		cancel()
		wg.Wait()
	})
}

func (h *host) announceBackends() {
	var list []network.Backend
	for _, b := range h.backends {
		list = append(list, b)
	}
	slices.SortFunc(list, func(a, b network.Backend) int { return a.Addr.Compare(b.Addr) })
	h.networks.SetBackends(list)
}

// A disk holds the stores of one host.
type disk struct {
	ipam.MemStore

	mu      sync.Mutex
	full    bool
	stalled chan struct{} // nil unless writes block; closed when they resume
	records map[record.Key][]byte
}

var errFull = errors.New("no space left on device")

func (d *disk) fill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.full = true
}

func (d *disk) stall() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalled = make(chan struct{})
}

func (d *disk) repair() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stalled != nil {
		close(d.stalled)
	}
	d.full, d.stalled = false, nil
}

func (d *disk) works() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.full && d.stalled == nil
}

// write calls change once the disk allows it.
func (d *disk) write(change func()) error {
	d.mu.Lock()
	stalled := d.stalled
	d.mu.Unlock()
	if stalled != nil {
		<-stalled
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.full {
		return errFull
	}
	change()
	return nil
}

// Commit implements [ipam.Store].
func (d *disk) Commit(c ipam.Change) error {
	return d.write(func() { _ = d.MemStore.Commit(c) }) // a MemStore fails only on request
}

// diskRecords is the [record.Store] on a disk.
type diskRecords struct{ *disk }

func (d diskRecords) Load(key record.Key) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.records[key]), nil
}

func (d diskRecords) Save(key record.Key, data []byte) error {
	return d.write(func() {
		if d.records == nil {
			d.records = map[record.Key][]byte{}
		}
		d.records[key] = slices.Clone(data)
	})
}

// size returns the number of stored bytes.
func (d *disk) size() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	saved, _ := d.Load() // never fails
	n := len(saved.State)
	for _, data := range d.records {
		n += len(data)
	}
	for _, h := range saved.Holdings {
		n += len(h.Owner) + len(h.Addr.String())
	}
	return n
}

// A meteredBus adds the length of each message that arrives to some counters.
type meteredBus struct {
	*gossiptest.Node
	counters []*atomic.Int64
}

func (b meteredBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	return b.Node.Join(channel, meteredReceiver{r, b.counters})
}

type meteredReceiver struct {
	gossip.Receiver
	counters []*atomic.Int64
}

func (r meteredReceiver) count(msg []byte) []byte {
	for _, c := range r.counters {
		c.Add(int64(len(msg)))
	}
	return msg
}

func (r meteredReceiver) OnUnicast(from peer.Name, msg []byte) error {
	return r.Receiver.OnUnicast(from, r.count(msg))
}

func (r meteredReceiver) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	return r.Receiver.OnBroadcast(from, r.count(msg))
}

func (r meteredReceiver) OnGossip(msg []byte) (gossip.Data, error) {
	return r.Receiver.OnGossip(r.count(msg))
}

func (r meteredReceiver) OnPeerJoined(name peer.Name) {
	if j, ok := r.Receiver.(gossip.JoinReceiver); ok {
		j.OnPeerJoined(name)
	}
}

// A journal keeps the latest events and log messages, which explain a failure.
type journal struct {
	mu    sync.Mutex
	lines []string
}

const journalLines = 80

// Write adds one line.
func (j *journal) Write(line []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines[max(len(j.lines)-journalLines, 0):], string(line))
	return len(line), nil
}

func (j *journal) note(format string, args ...any) {
	fmt.Fprintf(j, "time=%s EVENT %s\n", time.Now().Format("2006-01-02T15:04:05.000Z07:00"), fmt.Sprintf(format, args...))
}

func (j *journal) latest() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.lines)
}

package gossiptest

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Config describes the simulated network. The zero value delays messages but does not lose them.
type Config struct {
	// Seed seeds all random choices.
	Seed uint64
	// Delay is the mean latency of a message. Each message takes between 0.5 and 1.5 times this
	// long. Zero means 10 ms.
	Delay time.Duration
	// Loss is the fraction of messages that are lost, from 0 to 1.
	Loss float64
	// Duplicate is the fraction of messages that are delivered twice, from 0 to 1.
	Duplicate float64
	// Interval is the time between anti-entropy rounds, in which each node sends its state to a few
	// neighbours. If the state is a [gossip.DigestData], only the difference is sent. Zero means 30
	// s; a negative value disables anti-entropy.
	Interval time.Duration
	// Gone is how long an unreachable peer remains a member before OnPeerGone is called. During
	// that time, messages to the peer are silently lost. Zero means 10 s; a negative value means
	// forever.
	Gone time.Duration
	// Queue is the number of messages that can wait for a Receiver before further messages are
	// dropped. Zero means 1,000.
	Queue int
}

func (c Config) withDefaults() Config {
	c.Delay = max(cmp.Or(c.Delay, 10*time.Millisecond), 1)
	c.Interval = cmp.Or(c.Interval, 30*time.Second)
	c.Gone = cmp.Or(c.Gone, 10*time.Second)
	c.Queue = cmp.Or(c.Queue, 1000)
	return c
}

// Bus is a simulated network of nodes. It is safe for concurrent use.
type Bus struct {
	config Config
	wake   chan struct{} // signals new work to Run

	mu       sync.Mutex // guards all below, and the fields of nodes and channels that say so
	nodes    map[peer.Name]*Node
	runs     map[peer.Name]uint64 // how many nodes of a name there have been
	groups   map[peer.Name]int    // the partition; absent means group 0
	agenda   agenda
	stats    Stats
	faults   []error
	running  bool
	finished bool
}

// New returns a bus with no nodes.
func New(c Config) *Bus {
	return &Bus{
		config: c.withDefaults(),
		wake:   make(chan struct{}, 1),
		nodes:  map[peer.Name]*Node{},
		runs:   map[peer.Name]uint64{},
		groups: map[peer.Name]int{},
	}
}

// Run starts the existing nodes and delivers messages until ctx is done. It returns nil after all
// of its goroutines have exited. Run may be called only once.
func (b *Bus) Run(ctx context.Context) error {
	b.mu.Lock()
	if b.running || b.finished {
		b.mu.Unlock()
		return errors.New("gossiptest: Run was called before")
	}
	b.running = true
	for _, n := range b.sortedNodes() {
		b.start(n)
	}
	b.mu.Unlock()

	b.loop(ctx)

	b.mu.Lock()
	b.finished = true
	nodes := b.sortedNodes()
	b.mu.Unlock()
	for _, n := range nodes {
		n.Crash()
	}
	return nil
}

func (b *Bus) loop(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-b.wake:
		}
		if wait, ok := b.runDue(); ok {
			timer.Reset(wait)
		}
	}
}

// runDue runs the entries that are due, and returns the time until the next entry.
func (b *Bus) runDue() (wait time.Duration, ok bool) {
	for {
		b.mu.Lock()
		if len(b.agenda) == 0 {
			b.mu.Unlock()
			return 0, false
		}
		if wait = time.Until(b.agenda[0].at); wait > 0 {
			b.mu.Unlock()
			return wait, true
		}
		e := heap.Pop(&b.agenda).(*entry)
		b.mu.Unlock()
		e.do()
	}
}

// at schedules do. Entries for the same instant are ordered by their owner rather than by when they
// were added, so that the order does not depend on the goroutine scheduler. The caller holds mu.
func (b *Bus) at(when time.Time, owner *channel, do func()) {
	if b.finished {
		return
	}
	owner.entries++
	e := &entry{at: when, owner: owner, seq: owner.entries, do: do}
	heap.Push(&b.agenda, e)
	if b.agenda[0] == e {
		chans.Wake(b.wake)
	}
}

// entry is scheduled work.
type entry struct {
	at    time.Time
	owner *channel
	seq   uint64
	do    func()
}

// agenda is a heap of entries.
type agenda []*entry

func (a agenda) Len() int      { return len(a) }
func (a agenda) Swap(i, j int) { a[i], a[j] = a[j], a[i] }
func (a *agenda) Push(x any)   { *a = append(*a, x.(*entry)) }

func (a agenda) Less(i, j int) bool {
	x, y := a[i], a[j]
	if c := x.at.Compare(y.at); c != 0 {
		return c < 0
	}
	return cmp.Or(
		cmp.Compare(x.owner.node.self.Name, y.owner.node.self.Name),
		cmp.Compare(x.owner.node.run, y.owner.node.run),
		cmp.Compare(x.owner.name, y.owner.name),
		cmp.Compare(x.seq, y.seq),
	) < 0
}

func (a *agenda) Pop() any {
	old := *a
	e := old[len(old)-1]
	old[len(old)-1] = nil
	*a = old[:len(old)-1]
	return e
}

// draws returns the random source for one channel of one run of a peer. Each channel has its own
// source, so that its random numbers do not depend on the timing of other channels.
func (b *Bus) draws(n *Node, channel string) *rand.Rand {
	h := fnv.New64a()
	name := n.self.Name.Bytes()
	_, _ = h.Write(name[:])
	_, _ = h.Write([]byte(channel))
	return rand.New(rand.NewPCG(b.config.Seed^n.run<<48, h.Sum64()))
}

// Stats holds message counters. A message sent to several peers is counted once per peer.
type Stats struct {
	Sent       uint64 // passed to the network
	Lost       uint64 // dropped at random, or because the destination was unreachable on arrival
	Duplicated uint64 // sent twice; see Config.Duplicate
	Delivered  uint64 // passed to a Receiver
	Overflowed uint64 // dropped because the Receiver's queue was full, or missed by a gossip.Topic
	Oversized  uint64 // not sent because they exceeded gossip.MaxMessage
	Errors     uint64 // errors returned by Receivers
	Panics     uint64 // panics in methods of Receiver or Data
}

// Stats returns the current counters.
func (b *Bus) Stats() Stats {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.stats
}

// maxFaults limits the number of errors that Faults returns.
const maxFaults = 16

// Faults returns the first 16 errors and panics raised by Receivers. Each panic includes its stack
// trace.
func (b *Bus) Faults() []error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]error(nil), b.faults...)
}

var _ gossip.SyncBus = (*Node)(nil)

// Package bundle manages the links of one mesh connection, one for each overlay that both ends support.
// It turns their reports into entries of the peer's path table, and tells the mesh what the choice among
// those entries means for the connection.
package bundle

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/link/floodfilter"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	// ControlTag is the tag of the mesh messages that carry the control messages of links.
	ControlTag = 7
	// TagFilter marks a message of package floodfilter. Package detour has the lower tags, and package table the next.
	TagFilter = 3
	// ownIndex takes the place of a link's index in the messages of those packages. Weave Net ignores it.
	ownIndex = 255
	maxLinks = ownIndex // the index in a control message has one byte
)

// Common returns the overlays that both peers support, in the order of the peer that has dialled.
func Common(ours, theirs []string, outbound bool) (common []string) {
	order, other := ours, theirs
	if !outbound {
		order, other = theirs, ours
	}
	for _, name := range order {
		if slices.Contains(other, name) && !slices.Contains(common, name) && len(common) < maxLinks {
			common = append(common, name)
		}
	}
	return common
}

// Config describes the connection of a Bundle.
type Config struct {
	Tables       *table.Set
	Remote       peer.Name
	Local        netip.Addr
	Legacy       bool // the peer has only Weave Net's sleeve, whose control messages have mesh tags of their own
	BPDUs        bool
	FastFailover bool
	HasFallback  bool                // the connection may carry frames itself
	Report       func(overlay.Event) // must not block or close the bundle
	ReportLoss   func(lossy bool)    // likewise; may be nil

	// Send sends a mesh message, and Receive handles the messages of package detour. Both may be nil.
	Send    func(tag byte, payload []byte) error
	Receive func(from peer.Name, tag byte, payload []byte)
}

// A Bundle holds the links of one connection. After Start it is safe for concurrent use.
type Bundle struct {
	cfg     Config
	current atomic.Pointer[table.Connection] // a copy of entries, for readers
	failing sync.WaitGroup                   // closes failed links; added to with mu held

	created     time.Time
	receiveOnly bool         // the kernel's links get no frames; constant after Start
	awakeUntil  atomic.Int64 // as the time since created
	warnedUntil atomic.Int64 // likewise; see suspectPeer

	mu        sync.Mutex // also orders the calls of Report
	entries   table.Connection
	links     []link        // parallel to entries.Paths
	tcp       int           // the index of the fallback link, or paths.None
	waiting   *time.Timer   // runs while a new connection gives its other links time to come up
	verifying *time.Timer   // runs while the answer to an urgent probe is awaited
	verified  chan struct{} // closed when verifying becomes nil
	closed    atomic.Bool   // changed with mu held
}

// New returns a Bundle without links.
func New(c Config) *Bundle {
	b := &Bundle{cfg: c, tcp: paths.None, created: time.Now()}
	b.entries = table.Connection{Owner: b, Local: c.Local, Current: paths.None, BPDUs: c.BPDUs}
	if c.Send != nil && c.FastFailover && !c.Legacy {
		b.entries.Tell = b.tell
	}
	return b
}

func (b *Bundle) tell(tag byte, payload []byte) {
	_ = b.cfg.Send(b.Wrap(ownIndex, tag, payload)) // an error ends the connection
}

// Add appends the link of the next common overlay. If it could not be prepared, l is nil and err says why.
func (b *Bundle) Add(name string, l *table.Link, err error) {
	p, facts := table.Path{Overlay: name, Cost: paths.Cost(len(b.links)), Handle: l}, link{err: err}
	if err != nil {
		facts.failed = true
	} else if fallback, ok := l.Link.(overlay.FallbackLink); ok {
		facts.fallback = fallback
		p.Kind = paths.TCP
		if b.cfg.HasFallback && b.tcp == paths.None {
			b.tcp = len(b.links)
		}
	} else if b.cfg.FastFailover {
		facts.prober = l.Probed
	}
	b.entries.Paths, b.links = append(b.entries.Paths, p), append(b.links, facts)
}

// Start makes the first choice, after all links have been added. If it fails, the bundle must be closed.
func (b *Bundle) Start() error {
	if slices.ContainsFunc(b.entries.Paths, isPaced) {
		b.restrictTunnels()
	}

	b.choose()
	b.current.Store(b.copyEntries())
	if b.entries.Best == paths.None {
		return fmt.Errorf("no common overlay usable: %w", b.reasons(true))
	}
	return nil
}

func isPaced(p table.Path) bool {
	if p.Handle == nil {
		return false
	}
	l, ok := p.Handle.Link.(overlay.Pacing)
	return ok && l.Paced()
}

// restrictTunnels keeps frames out of the kernel's links. The peer still sends through them, so only one
// direction passes through user space.
func (b *Bundle) restrictTunnels() {
	b.receiveOnly = true
	for i, p := range b.entries.Paths {
		if p.Handle.InKernel() {
			b.links[i].err = errReceiveOnly
			p.Handle.Datapath.SetReceiveOnly()
		}
	}
}

// publish copies the entries for readers and for the peer's table. The caller holds mu.
func (b *Bundle) publish(isNew bool) {
	b.current.Store(b.copyEntries())
	b.cfg.Tables.SetConnection(b.cfg.Remote, b.Entries(), isNew)
}

func (b *Bundle) copyEntries() *table.Connection {
	c := b.entries
	c.Paths = slices.Clone(c.Paths)
	return &c
}

// Entries returns the current entries.
func (b *Bundle) Entries() *table.Connection { return b.current.Load() }

// maxQueueAge is how long the last queue of a link that has stopped answering still counts.
const maxQueueAge = time.Minute

// restingLag is the longest time between two answers on a kernel tunnel that does not rest.
const restingLag = time.Second

// QueueDelay returns how long the probes of the link in use wait in queues.
func (b *Bundle) QueueDelay() time.Duration {
	c := b.Entries()
	if c.Current == paths.None {
		return 0
	}

	q := c.Paths[c.Current].Handle.Quality()

	// A resting tunnel has no current measurements, but its watcher shares its line.
	if fresh := watcher(c).Quality(); fresh.Answered.Sub(q.Answered) > restingLag {
		q = fresh
	}
	if time.Since(q.Answered) > maxQueueAge {
		return 0
	}
	return q.Queue
}

// Err returns why the link with an index could not be prepared. Its entry must have no handle.
func (b *Bundle) Err(index int) error { return b.links[index].err }

// Confirm enters the bundle into the peer's table and starts its links. It has no effect after Close.
func (b *Bundle) Confirm() {
	b.mu.Lock()
	if b.closed.Load() {
		b.mu.Unlock()
		return
	}
	if b.tcp != paths.None {
		b.waiting = time.AfterFunc(fallbackDelay, b.endWaiting)
	}
	b.publish(true)
	b.mu.Unlock()
	b.Each((*table.Link).Confirm)

	if c := b.Entries(); c.Tell != nil && c.HasTunnel() {
		c.Tell(table.TagWarning, nil)
	}
}

// endWaiting lets the fallback link start, unless the mesh has turned out to be sparse and needs more patience.
func (b *Bundle) endWaiting() {
	b.update(func() overlay.Event {
		if left := sparseFallbackDelay - time.Since(b.created); left > 0 && b.cfg.Tables.Load().Sparse() {
			b.waiting.Reset(left)
		} else {
			b.waiting = nil
		}
		return overlay.Event{}
	})
}

// Each calls f for the links that have not failed.
func (b *Bundle) Each(f func(*table.Link)) {
	for _, p := range b.Entries().Paths {
		if p.State != paths.Failed && !b.closed.Load() {
			f(p.Handle)
		}
	}
}

// Wrap returns the mesh message for a control message of the link with an index.
func (b *Bundle) Wrap(index int, tag byte, payload []byte) (byte, []byte) {
	if b.cfg.Legacy {
		return tag, payload
	}
	return ControlTag, append([]byte{byte(index), tag}, payload...)
}

// Control passes a mesh message to its link. It ignores malformed messages.
func (b *Bundle) Control(tag byte, payload []byte) {
	index := 0
	if wrapped := tag == ControlTag; wrapped == b.cfg.Legacy || wrapped && len(payload) < 2 {
		return
	} else if wrapped {
		index, tag, payload = int(payload[0]), payload[1], payload[2:]
	}
	switch {
	case index != ownIndex:
	case tag == TagFilter:
		b.setFilter(floodfilter.Parse(payload))
	case tag == table.TagWarning:
		b.handleWarning(payload)
	case b.cfg.Receive != nil:
		b.cfg.Receive(b.cfg.Remote, tag, payload)
	}
	if list := b.Entries().Paths; index < len(list) && list[index].State != paths.Failed && !b.closed.Load() {
		list[index].Handle.Control(tag, payload)
	}
}

// setFilter records which flooded frames the peer needs.
func (b *Bundle) setFilter(f *floodfilter.Filter) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if !b.closed.Load() && !f.Equal(b.entries.Filter) {
		b.entries.Filter = f
		b.publish(false)
	}
}

// HasAlternative reports whether frames reach the peer without the link with an index.
func (b *Bundle) HasAlternative(index int) bool {
	if c := b.Entries(); !c.Down() {
		return c.Current != index
	}
	return b.cfg.Tables.Load().Table(b.cfg.Remote).Reachable()
}

// reasons returns why the links are not used, in one line. Unless all is set, it leaves out the fallback
// link and the links that could not be prepared. The caller holds mu.
func (b *Bundle) reasons(all bool) (joined error) {
	var silent []string // links that have never worked, and so have reported nothing
	for i, p := range b.entries.Paths {
		switch err := b.links[i].err; {
		case !all && (p.Handle == nil || p.Kind == paths.TCP || err == errReceiveOnly):
		case err != nil && joined != nil:
			joined = fmt.Errorf("%w; %s: %w", joined, p.Overlay, err)
		case err != nil:
			joined = fmt.Errorf("%s: %w", p.Overlay, err)
		default:
			if remote := p.Handle.Status().Remote; remote.IsValid() {
				silent = append(silent, fmt.Sprintf("%s: no answer from %s (UDP)", p.Overlay, remote))
			} else {
				silent = append(silent, p.Overlay+": nothing received from the peer (UDP)")
			}
		}
	}
	if joined == nil {
		return errors.New(strings.Join(silent, "; "))
	}
	return joined
}

// Drain removes the bundle from the peer's table. Its links in user space keep receiving until Close. It is idempotent.
func (b *Bundle) Drain() {
	b.mu.Lock()
	b.closed.Store(true)
	if b.waiting != nil {
		b.waiting.Stop()
	}
	b.endVerification()
	b.entries.Current, b.entries.Best = paths.None, paths.None
	b.publish(false)
	b.mu.Unlock()

	// A datapath keeps the tunnel of a closed link by itself.
	for _, p := range b.Entries().Paths {
		if p.Handle.InKernel() {
			p.Handle.Close()
		}
	}
}

// Close is like Drain, but closes all links and waits for them. It is idempotent.
func (b *Bundle) Close() {
	b.Drain()

	for _, p := range b.Entries().Paths {
		if p.Handle != nil {
			p.Handle.Close()
		}
	}
	b.failing.Wait()
}

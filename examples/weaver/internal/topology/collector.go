package topology

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// Method is the RPC method that returns a host's description.
const Method = "topology/host"

const (
	// MinInterval is the time between two queries to the same host in a small mesh.
	MinInterval = 2 * time.Second
	// maxRate is the number of hosts asked per second, so that the interval is longer in a large mesh.
	maxRate     = 25
	silentPause = 30 * time.Second // after a host did not answer
	flushPause  = 250 * time.Millisecond
	// membersInterval is the longest time until a host that has joined or left is noticed.
	membersInterval = time.Second
)

// Update lists the hosts that have changed or left.
type Update struct {
	Hosts []json.RawMessage `json:"hosts,omitempty"` // each a [Host]
	Gone  []peer.Name       `json:"gone,omitempty"`

	// Presence is nil unless it has changed, and otherwise replaces the previous list. It includes the hosts
	// that have left the mesh, but still own anything.
	Presence []snapshot.PeerPresence `json:"presence,omitzero"`
}

// AppendJSON appends the JSON encoding of u to b. It is faster than [json.Marshal] because it does
// not validate the host descriptions again.
func (u Update) AppendJSON(b []byte) ([]byte, error) {
	gone, errGone := json.Marshal(u.Gone)
	presence, errPresence := json.Marshal(u.Presence)

	b = append(b, `{"hosts":[`...)
	for i, h := range u.Hosts {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, h...)
	}
	b = append(b, `],"gone":`...)
	b = append(b, gone...)
	if u.Presence != nil {
		b = append(b, `,"presence":`...)
		b = append(b, presence...)
	}
	return append(b, '}'), errors.Join(errGone, errPresence)
}

// Collector polls all hosts for their descriptions while at least one call to [Collector.Watch] is
// active.
type Collector struct {
	// Presence, if not nil, provides [Update.Presence]. Set it before the first call to Watch.
	Presence func() []snapshot.PeerPresence

	bus    gossip.Bus
	rpc    *daemonrpc.Service
	router func() []mesh.PeerStatus

	mu       sync.Mutex // guards the fields below
	watchers int
	stop     context.CancelFunc // of polling; nil without watchers
	version  uint64             // increased by each change
	changed  chan struct{}      // closed and replaced by each change
	hosts    map[peer.Name]*host

	presence        []snapshot.PeerPresence
	presenceVersion uint64 // of the last change
}

// host is what is known of a host.
type host struct {
	description []byte // nil: gone
	version     uint64 // of the last change
	next        time.Time
	asking      bool
}

// NewCollector returns a Collector. The peers function must return the current topology of the
// mesh.
func NewCollector(bus gossip.Bus, service *daemonrpc.Service, peers func() []mesh.PeerStatus) *Collector {
	return &Collector{bus: bus, rpc: service, router: peers, changed: make(chan struct{}), hosts: map[peer.Name]*host{}}
}

// Watch calls f with all hosts, and then with each batch of changes, until ctx is canceled or f
// returns an error. If f is slow, changes are merged into fewer updates, but no change is lost.
func (c *Collector) Watch(ctx context.Context, f func(Update) error) error {
	c.begin(ctx)
	defer c.end()
	for seen := uint64(0); ; {
		u, version, changed := c.since(seen)
		seen = version
		flushed := time.Now()

		if len(u.Hosts)+len(u.Gone) > 0 || u.Presence != nil {
			if err := f(u); err != nil {
				return err
			}
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}

		// Let the changes of several hosts share one update.
		if err := backoff.Sleep(ctx, time.Until(flushed.Add(flushPause))); err != nil {
			return err
		}
	}
}

func (c *Collector) begin(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watchers++; c.watchers == 1 {
		ctx, c.stop = context.WithCancel(context.WithoutCancel(ctx))
		go c.poll(ctx)
		if c.Presence != nil {
			go c.pollPresence(ctx)
		}
	}
}

func (c *Collector) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watchers--; c.watchers == 0 {
		c.stop()
		clear(c.hosts) // the next watcher begins anew
		c.presence = nil
	}
}

// since returns the changes after a version, the present version, and a channel that the next change closes.
func (c *Collector) since(version uint64) (u Update, now uint64, changed <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, h := range c.hosts {
		switch {
		case h.version <= version:
		case h.description == nil:
			u.Gone = append(u.Gone, name)
		default:
			u.Hosts = append(u.Hosts, h.description)
		}
	}
	if c.presenceVersion > version {
		u.Presence = c.presence
	}
	return u, c.version, c.changed
}

// nextVersion notes a change, and returns its version. The caller holds mu.
func (c *Collector) nextVersion() uint64 {
	close(c.changed)
	c.changed = make(chan struct{})
	c.version++
	return c.version
}

// pollPresence reads the presence of the other hosts until ctx is canceled.
func (c *Collector) pollPresence(ctx context.Context) {
	for ctx.Err() == nil {
		list := c.Presence()

		c.mu.Lock()
		if ctx.Err() == nil && !reflect.DeepEqual(list, c.presence) {
			c.presence = list
			c.presenceVersion = c.nextVersion()
		}
		c.mu.Unlock()

		_ = backoff.Sleep(ctx, backoff.UntilTick(MinInterval)) // the loop notices the end of ctx
	}
}

// poll asks some of the hosts after each pause until ctx is canceled, so that every host is asked
// once per interval.
func (c *Collector) poll(ctx context.Context) {
	self := c.bus.Self().Name
	for ctx.Err() == nil {
		members := c.bus.Members()
		interval := max(MinInterval, time.Duration(len(members))*time.Second/maxRate)
		c.forget()
		part := 1 + int(time.Duration(len(members))*flushPause/interval)
		for _, m := range members {
			if m.Name == self {
				// This host's links reveal a failed peer, so it does not wait for its turn in a large mesh.
				if c.due(ctx, m.Name, time.Now(), MinInterval) {
					go c.ask(ctx, m)
				}
			} else if part > 0 && c.due(ctx, m.Name, time.Now(), intervalOf(m, interval)) {
				part--
				go c.ask(ctx, m)
			}
		}
		_ = backoff.Sleep(ctx, c.pause())
	}
}

// pause returns the time until the next host is due, or until the members have to be read again.
func (c *Collector) pause() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	pause := backoff.UntilTick(membersInterval)
	for _, m := range c.bus.Members() {
		h := c.hosts[m.Name]
		if h == nil { // it is waiting for its first turn
			return flushPause
		}
		if !h.asking {
			pause = min(pause, time.Until(h.next))
		}
	}
	return max(pause, flushPause)
}

// leafInterval is the time between two descriptions of a leaf, which pays for each of them.
const leafInterval = 30 * time.Second

func intervalOf(m gossip.Member, usual time.Duration) time.Duration {
	if m.Leaf {
		return max(usual, leafInterval)
	}
	return usual
}

// due reports whether a host is to be asked now, and notes that it is. After ctx has ended, hosts are those of the next watcher.
func (c *Collector) due(ctx context.Context, name peer.Name, now time.Time, interval time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	h := c.hosts[name]
	if h == nil {
		h = &host{}
		c.hosts[name] = h
	}
	if h.asking || now.Before(h.next) {
		return false
	}

	// Longer intervals belong to large meshes and to leaves, whose queries should stay spread out.
	if interval == MinInterval {
		interval = backoff.UntilTick(interval)
	}
	h.asking, h.next = true, now.Add(interval)
	return true
}

// forget marks the hosts that have left the mesh.
func (c *Collector) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, h := range c.hosts {
		if _, member := c.bus.Member(name); !member {
			c.set(h, nil)
		}
	}
}

// set changes the description of a host. The caller holds mu.
func (c *Collector) set(h *host, description []byte) {
	if !bytes.Equal(h.description, description) {
		h.description, h.version = description, c.nextVersion()
	}
}

func (c *Collector) ask(ctx context.Context, m gossip.Member) {
	var description json.RawMessage
	err := c.rpc.Call(ctx, m.Name, Method, struct{}{}, &description)
	if ctx.Err() != nil {
		return
	}
	if err == nil {
		// A newline between JSON tokens would end the message in a line-based stream. The description is
		// only compacted, because decoding it would drop the keys of later releases.
		description, err = json.Marshal(description)
	}
	// A host behind a failed path is asked again without a pause, so that its recovery shows promptly.
	silent := errors.Is(err, rpc.ErrUnknownMethod) || errors.Is(err, rpc.ErrNoAnswer) && (c.rpc.Outage == nil || c.rpc.Outage(m.Name) == "")
	if err != nil {
		description = c.describeSilent(m, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.hosts[m.Name]
	if h == nil {
		return
	}
	h.asking = false
	if silent {
		h.next = time.Now().Add(silentPause)
	}
	if _, member := c.bus.Member(m.Name); member {
		c.set(h, description)
	}
}

// describeSilent returns a description of a host that does not describe itself.
func (c *Collector) describeSilent(m gossip.Member, err error) []byte {
	h := Host{Peer: m.Name, Nickname: m.Nickname, Leaf: m.Leaf, Silent: daemonrpc.Silence(err)}
	for _, p := range c.router() {
		if p.Name != m.Name {
			continue
		}
		for _, conn := range p.Connections {
			h.Links = append(h.Links, Link{Peer: conn.Name, Works: conn.Established})
		}
	}
	b, _ := json.Marshal(h) // plain data
	return b
}

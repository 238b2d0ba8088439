package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/gossip/internal/replica"
)

var errStopped = errors.New("the map has stopped")

// MapConfig configures a [Map].
type MapConfig struct {
	// Bus carries the map's updates. It is required.
	Bus Bus
	// Channel names the map. It is required, and must be the same on all peers that share the map.
	Channel string
	// TombstoneTTL is how long peers remember the key and time of a local Delete. Until then, the
	// Delete also overrides older writes that arrive from the other side of a partition. Values that
	// the peers had already received stay deleted regardless of this setting. Zero means one hour.
	TombstoneTTL time.Duration
	// Now returns the wall-clock time, which is used only to order concurrent writes to a key. It
	// must not call methods of the Map. Nil means time.Now.
	Now func() time.Time
	// CanWait reports whether a write may reach a leaf late, which saves traffic on the leaf's slow or
	// metered link; see [DeferrableData]. A peer asks about the writes that it sends or forwards to a
	// leaf, so set the same rule on all peers. Deletions never wait, and nil means that no write waits.
	// CanWait is called concurrently, possibly with the Map's lock held, so it must not call methods of
	// the Map.
	CanWait func(MapWrite) bool
}

// A MapWrite describes a call of [Map.Set], on any peer, to [MapConfig.CanWait].
type MapWrite struct {
	Key      string
	Value    string
	Replaces bool   // the key had a value
	Old      string // that value
}

// Map is an eventually consistent map from strings to byte slices. Every peer that joins its channel
// holds a complete copy in memory, so reads and writes never wait for the network. A peer that
// restarts begins with an empty map and fetches the entries from the other peers. [Map.WaitSync] waits
// for those entries, and [Map.Flush] waits until another peer has the local writes. To give a key
// an initial value, use [Map.SetDefault], which cannot replace a value that has not been fetched yet.
//
// A write always replaces the value that the writer could see, whatever the peers' clocks say. Among
// concurrent writes to a key, the write with the latest timestamp wins. A wrong clock affects only the
// keys that its peer writes. A peer that has seen a value being deleted or replaced never accepts that
// value again, even from a peer that returns after a long partition. There are no transactions, and
// writes to different keys may arrive in any order.
//
// Writes are broadcast immediately, except that a new Map first fetches the existing entries, for up to
// three seconds. Peers repair losses by comparing digests and fetching only what they lack, one page at
// a time, so the size of a Map is not limited by [MaxMessage].
//
// A Map is safe for concurrent use.
type Map struct {
	config  MapConfig
	topic   *Topic // the Topic whose messages the map holds, or nil
	sender  Sender
	channel fullChannel
	first   *firstSync
	run     lifecycle.Run
	wake    chan struct{} // tells Run that the earliest expiry has changed
	outbox  chan unicast

	mu       sync.Mutex
	replica  *replica.Replica
	watchers map[*watcher]struct{}
	repair   repair
	flushes  map[*flush]struct{}
	leaving  bool          // OnLeave has been called
	closed   bool          // Close has been called
	stopped  chan struct{} // closed when Run returns or Close is called
}

// NewMap joins a channel and returns an empty Map. Call [Map.Run] next. A mesh.Router may be running
// already; see [Bus.Join] for other buses.
func NewMap(c MapConfig) (*Map, error) { return newMap(c, nil) }

func newMap(c MapConfig, topic *Topic) (*Map, error) {
	switch {
	case c.Bus == nil:
		return nil, errors.New("gossip: MapConfig.Bus is required")
	case c.Channel == "":
		return nil, errors.New("gossip: MapConfig.Channel is required")
	case c.TombstoneTTL < 0:
		return nil, fmt.Errorf("gossip: MapConfig.TombstoneTTL %v is negative", c.TombstoneTTL)
	}
	c.TombstoneTTL = cmp.Or(c.TombstoneTTL, time.Hour)
	if c.Now == nil {
		c.Now = time.Now
	}
	m := &Map{
		config: c, topic: topic, wake: make(chan struct{}, 1), outbox: make(chan unicast, maxOutbox),
		watchers: map[*watcher]struct{}{}, flushes: map[*flush]struct{}{},
		first: newFirstSync(), stopped: make(chan struct{}),
	}
	self := c.Bus.Self()
	config := replica.Config{
		Self:    replica.Writer{ID: rand.Uint64(), Owner: self.Name, UID: self.UID},
		Present: m.present, Changed: m.notify,
		Clock: func() uint64 { return uint64(max(c.Now().UnixMicro(), 0)) },
	}
	if topic != nil {
		topic.messages = m
		config.Changed = topic.onChange
		config.Missed = topic.onMissed
	}
	m.replica = replica.New(config)
	m.replica.Hold()

	m.mu.Lock()
	defer m.mu.Unlock()
	var err error
	if m.sender, err = c.Bus.Join(c.Channel, mapReceiver{m}); err != nil {
		return nil, err
	}
	m.channel = channelOf(c.Bus, m.sender)
	return m, nil
}

// present reports whether the process that owns an ephemeral writer is still a member.
func (m *Map) present(w replica.Writer) bool {
	member, ok := m.config.Bus.Member(w.Owner)
	return ok && (member.UID == 0 || w.UID == 0 || member.UID == w.UID)
}

// A SetOption limits the lifetime of an entry. Options can be combined.
type SetOption func(*setOptions)

type setOptions struct {
	ttl               time.Duration
	hasTTL, ephemeral bool
}

// WithTTL removes the entry after d, which must be positive. Each peer measures the remaining time
// with its own monotonic clock, so clock skew has no effect. A peer that received the entry late, for
// example over a stalled connection, learns of the expiry from the other peers within a few seconds.
func WithTTL(d time.Duration) SetOption {
	return func(o *setOptions) { o.ttl, o.hasTTL = d, true }
}

// WhileMember ties the entry to the membership of the local peer. Other peers remove the entry when
// this peer drops out of [Bus.Members], or restarts with a new [Member.UID]. A mesh.Router keeps a
// frozen peer in that list for about a minute, whatever its FailureTimeout. If this peer was merely
// unreachable, the entries that it still holds reappear when it returns, except for entries that
// were replaced or deleted meanwhile.
func WhileMember() SetOption { return func(o *setOptions) { o.ephemeral = true } }

// Set stores a copy of value under key and broadcasts the change. It takes O(log n) amortized time
// and does not wait for other peers. It fails if the key exceeds 4 KiB, if the value exceeds 1 MiB, if
// the map or its bus has stopped, or if the local peer is leaving the mesh.
func (m *Map) Set(key string, value []byte, options ...SetOption) error {
	var o setOptions
	for _, option := range options {
		option(&o)
	}
	if o.hasTTL && o.ttl <= 0 {
		return fmt.Errorf("gossip: set %.64q: TTL %v is not positive", key, o.ttl)
	}

	r := replica.Record{Kind: replica.Value, TTL: o.ttl}
	r.Key, r.Value = replica.Strings(key, value)
	return m.write("set", r, o.ephemeral)
}

// SetDefault gives key an initial value that loses to every [Map.Set] and [Map.Delete] of that key, earlier
// or later, on any peer, whatever the clocks say. A program can therefore call it at each start, without
// waiting for [Map.WaitSync]. Get returns the default until the real value or the deletion has arrived.
// The other peers fetch the default, usually within seconds.
//
// A default that has lost does not return when the key is deleted or its value expires, even if SetDefault
// is called again. If a key is given different defaults, all peers choose the same winner, which need not
// be the first or the last default. Do not use SetDefault for a value that differs from run to run.
//
// SetDefault fails for the same reasons as Set, and once the map has had about 120,000 different defaults.
func (m *Map) SetDefault(key string, value []byte) error {
	k, v := replica.Strings(key, value)

	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkWrite(k, v); err != nil {
		return fmt.Errorf("gossip: set default %.64q: %w", key, err)
	}

	unseen, err := m.replica.WriteDefault(k, v, time.Now())
	if err != nil {
		return fmt.Errorf("gossip: set default %.64q: %w", key, err)
	}

	// Most peers write the same defaults, so a digest is cheaper than a broadcast from each of them.
	m.repair.announce = m.repair.announce || unseen
	return nil
}

// Delete removes key on all peers. The key does not have to exist. Delete fails if the key exceeds
// 4 KiB, if the map or its bus has stopped, or if the local peer is leaving the mesh.
func (m *Map) Delete(key string) error {
	return m.write("delete", replica.Record{Kind: replica.Tombstone, Key: key, TTL: m.config.TombstoneTTL}, false)
}

// checkWrite returns why a write is impossible, or nil. The caller holds mu.
func (m *Map) checkWrite(key, value string) error {
	switch {
	case len(key) > replica.MaxKey:
		return fmt.Errorf("key of %d bytes exceeds the limit of %d", len(key), replica.MaxKey)
	case len(value) > replica.MaxValue:
		return fmt.Errorf("value of %d bytes exceeds the limit of %d", len(value), replica.MaxValue)
	case m.leaving || chans.IsClosed(m.stopped):
		return errStopped
	}
	return StopError(m.sender)
}

func (m *Map) write(op string, r replica.Record, ephemeral bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkWrite(r.Key, r.Value); err != nil {
		return fmt.Errorf("gossip: %s %.64q: %w", op, r.Key, err)
	}

	urgency := m.urgencyOf(replica.Section{Records: []replica.Record{r}})
	span := m.replica.Write(r, ephemeral, time.Now())
	if m.topic != nil {
		m.repair.headStart.published(len(r.Value), time.Now())
	}
	if r.TTL > 0 {
		chans.Wake(m.wake)
	}

	// release broadcasts the held writes. An earlier broadcast could be encoded just afterwards, and overtake them.
	if !m.replica.Holding() {
		m.sender.Broadcast(mapUpdate{m: m, spans: []replica.Span{span}, urgency: urgency})
	}
	return nil
}

// Get returns a copy of the value stored under key, and reports whether the key exists.
func (m *Map) Get(key string) (value []byte, ok bool) {
	m.mu.Lock()
	m.replica.Expire(time.Now())
	v, ok := m.replica.Get(key)
	m.mu.Unlock()
	if !ok {
		return nil, false
	}
	return []byte(v), true
}

// All returns an iterator over a snapshot of the map, sorted by key. The snapshot is taken in constant
// time when the iteration starts. The loop body may call any method of the Map, and may keep the values.
func (m *Map) All() iter.Seq2[string, []byte] { return m.Prefix("") }

// Prefix is like [Map.All], but yields only the keys that start with prefix. It takes O(log n) time to
// find the first key, and constant time for each further key.
func (m *Map) Prefix(prefix string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		m.mu.Lock()
		m.replica.Expire(time.Now())
		snapshot := m.replica.Prefix(prefix)
		m.mu.Unlock()
		for key, value := range snapshot {
			if !yield(key, []byte(value)) {
				return
			}
		}
	}
}

// Run expires entries and synchronizes the map with other peers until ctx is done or the map is closed,
// and then returns nil. It may be called only once. The map can still be read afterwards.
//
// Without Run, the map still synchronizes, but it repairs losses and reports expired entries to watchers
// only at the bus's gossip interval. The bus then logs a fault of the channel.
func (m *Map) Run(ctx context.Context) error {
	if err := m.run.Begin(); err != nil {
		return fmt.Errorf("gossip: map %s: %w", m.config.Channel, err)
	}
	defer m.stop()
	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sending.Go(func() { m.sendUnicasts(ctx) })
	ticker, expiry := time.NewTicker(repairInterval), time.NewTimer(math.MaxInt64)
	defer ticker.Stop()
	defer expiry.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.stopped:
			return nil
		case <-ticker.C:
			m.tick()
		case <-expiry.C:
		case <-m.wake:
		}
		m.mu.Lock()
		next := m.replica.Expire(time.Now())
		m.mu.Unlock()
		if !next.IsZero() {
			expiry.Reset(time.Until(next))
		}
	}
}

func (m *Map) stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !chans.IsClosed(m.stopped) {
		close(m.stopped)
	}
}

// Close stops the map and leaves its channel, so that the bus releases the map and a new Map can use the
// channel. Writes that have not been sent yet are lost; call [Map.Flush] first to avoid that. The other peers
// keep their entries, including the [WhileMember] entries of this peer, which is still a member.
//
// Close is idempotent. If the bus cannot leave channels (see [Sender]), the map stops anyway, and the error
// wraps [errors.ErrUnsupported].
func (m *Map) Close() error {
	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()
	m.stop()
	return leaveNamed(m.sender, m.config.Channel)
}

// MapStatus is a snapshot of the size and the counters of a [Map].
type MapStatus struct {
	Keys       int `json:"keys"`       // keys that have a value
	Tombstones int `json:"tombstones"` // deletions that are still remembered
	Writers    int `json:"writers"`    // sources of writes that are tracked; up to two for each run of a peer, and 64 for defaults

	Pulls       uint64 `json:"pulls"`        // requests for missing writes
	PulledBytes uint64 `json:"pulled_bytes"` // total size of the responses
	Timeouts    uint64 `json:"timeouts"`     // requests that got no response in time
	Malformed   uint64 `json:"malformed"`    // messages that could not be decoded
}

// Status returns a snapshot of the map's size and counters.
func (m *Map) Status() MapStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.repair.counters
	s.Keys, s.Tombstones, s.Writers = m.replica.Len(), m.replica.Tombstones(), m.replica.Writers()
	return s
}

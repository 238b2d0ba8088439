package dns

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

const (
	// Channel is the name of the gossip channel that carries the table.
	Channel = "nameserver"
	// channel6 carries the entries with IPv6 addresses, for which Weave Net's format has no room.
	channel6 = "nameserver6"
	// DefaultDomain is used if Config.Domain is empty.
	DefaultDomain = "weave.local."
	// MaxSkew is the clock difference beyond which a peer's messages are counted as skewed. Weave
	// Net 2.8 rejects such messages, so clocks in a mixed cluster must agree within this limit.
	MaxSkew = 900 * time.Second
	// DefaultHold is used if Config.Hold is zero. It is longer than the restart of a daemon takes.
	DefaultHold = 30 * time.Second

	defaultMaxEntries = 1 << 18
	expireInterval    = 30 * time.Minute
	tombstoneAge      = 1800  // minimum lifetime of a tombstone, in seconds
	tombstoneAhead    = 86400 // seconds; a tombstone further in the future comes from a broken clock
	// ownTombstoneAge is how long this peer keeps the tombstones of its own entries, in seconds. It
	// outlasts the copies on all other peers, so an entry that is registered again gets a higher
	// version than any tombstone that is left in the mesh.
	ownTombstoneAge = 3 * tombstoneAge

	// soloName is the peer name of a table without a bus. Any valid name will do, because the table
	// neither sends nor stores it.
	soloName peer.Name = 1
)

// Config configures a [Table].
type Config struct {
	// Bus carries the gossip and tracks the members of the mesh. If it is nil, the table holds the
	// names of a single host, and is ready at once. The Origin of its entries is then a placeholder.
	//
	// If the bus is a [presence.Provider], as a mesh.Router is, lookups omit the addresses of suspect peers,
	// unless all peers that have the name are suspect. On other buses, a peer's addresses are returned
	// until it leaves the bus, which can take a minute.
	Bus gossip.Bus
	// Domain is the domain of all names, with or without the trailing dot. The default is
	// DefaultDomain.
	Domain string
	// IPv6 makes the table accept and replicate IPv6 addresses. They travel on a gossip channel of
	// their own, which peers without this setting relay but do not read.
	IPv6 bool
	// MaxEntries limits the size of the table, including tombstones. When the table is full, new
	// entries from other peers are refused. The default is 262144.
	MaxEntries int
	// Hold is how long a peer's names keep resolving after it leaves the mesh, so that restarting a
	// daemon does not interrupt DNS. Held addresses are returned only if no remaining peer has the
	// name. Zero means [DefaultHold], and a negative value drops the names immediately. [Table.Run] drops
	// them when the time is up, so a table holds nothing before Run is called. A peer that calls Leave on
	// its mesh.Router withdraws its names, so they are not held either.
	//
	// If the bus is a [presence.Provider], the time begins only when the host stops answering, and
	// ends as soon as the host is gone.
	Hold time.Duration
	// Memory keeps the other peers' entries across a restart. By default, nothing is saved.
	// A table without a Bus neither reads nor changes the file.
	Memory Memory
	// Keep is called when other peers still have an entry from a previous run of this peer. If it
	// returns true, the table adopts the entry; otherwise it withdraws the entry. Keep is called
	// with the table locked, so it must not call the table. If nil, all entries that were not
	// registered again are withdrawn.
	Keep func(Entry) bool
	// Distance returns the round-trip time to a peer, which may be this peer. If it is set, lookups list
	// healthy addresses first, in the order of their peers' distances, and shuffle the addresses that
	// are at about the same distance. Set dnsserver.Config.Shuffle to a function that does nothing, so
	// that the server keeps this order. Distance is called during lookups, only for names that several
	// peers have registered. It must not block or call the table, and should not follow jitter.
	Distance func(peer.Name) time.Duration
	// OnChange is called after Register or Unregister has changed entries of this peer, in the
	// caller's goroutine and without locks. Removed entries are passed as tombstones. Use it to store
	// names across restarts. It may be nil.
	OnChange func([]Entry)
	// OnName is called whenever a name gains or loses a live entry, whichever peer registered it. It may
	// also be called for the unchanged names of a peer that has left the mesh.
	// The name is fully qualified and in lower case. OnName is called with the table locked, so it
	// must not block or call the table. It may be nil.
	OnName func(name string)
	// Now returns the current time. The default is [time.Now].
	Now func() time.Time
	// Log receives messages for the operator. If nil, they are discarded.
	Log *slog.Logger
}

// A Table is one peer's replica of the DNS records. It is safe for concurrent use.
type Table struct {
	// These fields do not change after New.
	cfg    Config // with defaults; Domain is in lower case and has the trailing dot
	self   peer.Name
	made   time.Time
	alone  bool   // there is no bus
	state  *state // gossip state of the IPv4 entries
	state6 *state // gossip state of the IPv6 entries; its sender is nil unless Config.IPv6 is set

	run     lifecycle.Run
	stopper lifecycle.Stopper
	joining sync.WaitGroup // done once New has stored the senders; a running bus may call the receivers earlier
	counts  counts
	changes atomic.Uint64 // incremented under mu whenever recs changes
	pending pending
	startup startup
	file    *file // nil without Config.Memory

	// These fields serve DefaultNetwork.
	following sync.Once
	followErr error
	followed  chan struct{} // closed once networks is set
	networks  atomic.Pointer[networkList]

	// membership serializes the reactions to peers joining and leaving, so that entries are not
	// merged or dropped on the basis of an outdated member list. It guards left, and must be locked
	// before mu.
	membership sync.Mutex
	left       map[peer.Name]absence // the peers that have left, while their entries are held
	peerLeft   chan struct{}         // wakes Run when a peer is added to left; capacity 1

	mu   sync.RWMutex // guards recs
	recs *records
}

// New returns a table and joins its gossip channel on c.Bus, if there is a bus. It starts no goroutines.
func New(c Config) (*Table, error) {
	if c.MaxEntries < 0 {
		return nil, fmt.Errorf("dns: Config.MaxEntries must not be negative: %d", c.MaxEntries)
	}
	if c.Memory.MaxAge < 0 {
		return nil, fmt.Errorf("dns: Config.Memory.MaxAge must not be negative: %v", c.Memory.MaxAge)
	}
	c.Memory.MaxAge = cmp.Or(c.Memory.MaxAge, defaultMaxAge)
	c.Domain = lower(fqdn(cmp.Or(c.Domain, DefaultDomain)))
	if err := checkName(c.Domain); err != nil {
		return nil, fmt.Errorf("dns: domain: %w", err)
	}
	c.Hold = max(cmp.Or(c.Hold, DefaultHold), 0)
	c.MaxEntries = cmp.Or(c.MaxEntries, defaultMaxEntries)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	if c.Now == nil {
		c.Now = time.Now
	}

	// The file holds only other peers' entries. A table without a bus could not confirm them, and must
	// not replace them, because the next run may have a bus again.
	alone := c.Bus == nil
	if alone {
		c.Bus = gossip.SoloBus(soloName)
		c.Memory.File = ""
	}

	t := &Table{
		cfg: c, self: c.Bus.Self().Name, made: c.Now(), recs: newRecords(c.Domain, c.Bus.Self().Name),
		left: map[peer.Name]absence{}, peerLeft: make(chan struct{}, 1), pending: pending{limit: c.MaxEntries},
		alone: alone, followed: make(chan struct{}),
	}
	t.startup.complete.Store(alone)
	t.state, t.state6 = &state{t: t}, &state{t: t, v6: true}
	if c.OnName != nil {
		t.recs.changed = c.OnName
	}
	provider, hasPresence := c.Bus.(presence.Provider)
	if hasPresence {
		t.usePresence(provider)
	}
	t.recs.distance = c.Distance
	if c.Memory.File != "" {
		t.openFile()
	}
	t.joining.Add(1)
	defer t.joining.Done()
	sender, err := c.Bus.Join(Channel, receiver{t})
	if err != nil {
		return nil, fmt.Errorf("dns: %w", err)
	}
	t.state.sender = sender
	if provider, ok := sender.(presence.Provider); ok && !hasPresence { // a wrapper hides the method of the bus
		t.usePresence(provider)
	}
	if c.IPv6 {
		if t.state6.sender, err = c.Bus.Join(channel6, receiver6{t}); err != nil {
			_ = gossip.LeaveChannel(sender) // so that the caller can try again
			return nil, fmt.Errorf("dns: %w", err)
		}
	}
	return t, nil
}

// usePresence sets the source of presence. It takes the locks, because a running bus may already be calling
// the receiver.
func (t *Table) usePresence(p presence.Provider) {
	t.membership.Lock()
	defer t.membership.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recs.presence = p.Presence()
}

// Run performs periodic maintenance until ctx is canceled or the table is closed, and then returns nil. It
// removes expired tombstones every 30 minutes, drops entries when their Config.Hold has elapsed, and maintains
// Config.Memory. Lookups and gossip work without Run, but [Table.DefaultNetwork] needs it. It may be called only once.
func (t *Table) Run(ctx context.Context) error {
	if err := t.run.Begin(); err != nil {
		return fmt.Errorf("dns: %w", err)
	}

	t.stopper.Run(ctx, t.maintain)
	return nil
}

// Close stops the table and leaves its channels, so that a new Table can use the bus. It waits for
// [Table.Run], so callbacks must not call it, and then up to two seconds per channel for the last changes
// to be sent. Later changes stay local.
//
// The other peers keep this peer's entries while it is a member, so call [Table.Unregister] first. A new
// Table treats the remaining entries like those of a previous run; see Config.Keep.
//
// Close is idempotent. If the bus cannot leave channels, the table keeps replicating, and the error wraps
// [errors.ErrUnsupported].
func (t *Table) Close() error {
	t.stopper.Stop()

	err := gossip.DrainAndLeave(t.state.sender)
	if t.cfg.IPv6 {
		err = cmp.Or(err, gossip.DrainAndLeave(t.state6.sender))
	}
	if networks := t.networks.Load(); networks != nil {
		err = cmp.Or(err, networks.records.Close())
	}
	if err != nil {
		return fmt.Errorf("dns: leave channel: %w", err)
	}
	return nil
}

func (t *Table) maintain(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if t.file != nil {
		wg.Go(func() { t.runFile(ctx) })
	}
	wg.Go(func() {
		select {
		case <-t.followed:
			t.networks.Load().run(ctx)
		case <-ctx.Done():
		}
	})

	expire := time.NewTicker(expireInterval)
	defer expire.Stop()
	holds := time.NewTimer(0)
	defer holds.Stop()
	for {
		next, presenceChanged := t.endHolds(t.cfg.Now())
		holds.Reset(next)
		select {
		case <-presenceChanged:
		case <-t.peerLeft:
		case <-holds.C:
		case <-expire.C:
			t.mergePending(t.cfg.Now())
			t.expire(t.cfg.Now().Unix())
		case <-ctx.Done():
			return
		}
	}
}

func (t *Table) expire(now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ours := now - (ownTombstoneAge - tombstoneAge)
	for _, rec := range t.recs.all {
		if expired(rec.Entry, now) && (rec.Origin != t.self || expired(rec.Entry, ours)) {
			t.recs.drop(rec)
			t.changes.Add(1)
		}
	}
}

// expired reports whether e is a tombstone that is too old to keep, or is dated too far in the
// future. now is in Unix seconds.
func expired(e Entry, now int64) bool {
	return !e.Live() && (now-e.Tombstone > tombstoneAge || e.Tombstone-now > tombstoneAhead)
}

// Domain returns the table's domain in lower case, with the trailing dot.
func (t *Table) Domain() string { return t.cfg.Domain }

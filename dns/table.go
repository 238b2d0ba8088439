package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/lifecycle"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// Channel is the gossip channel of the table.
	Channel = "nameserver"
	// DefaultDomain is the domain of a zero Config.
	DefaultDomain = "weave.local."
	// MaxSkew is how much a peer's clock may differ from ours before its messages count as skewed. Peers of Weave Net 2.8
	// refuse such messages, so our clock must not differ more from theirs.
	MaxSkew = 900 * time.Second

	defaultMaxEntries = 1 << 18
	// learnTime is how long a new table waits for that of a neighbour. Then there may be none.
	learnTime      = 5 * time.Second
	expireInterval = 30 * time.Minute
	tombstoneAge   = 1800  // seconds for which a tombstone is kept at least
	tombstoneAhead = 86400 // seconds; a tombstone that far in the future is of a broken clock
	// ownTombstoneAge is how many seconds we keep tombstones of our own: longer than any other peer, so that a name that
	// returns has a higher version than all of them.
	ownTombstoneAge = 3 * tombstoneAge
)

// Config configures a Table.
type Config struct {
	// Bus carries the gossip and knows the peers. Required.
	Bus gossip.Bus
	// Domain is the domain of all names, with or without the final dot. Empty means DefaultDomain.
	Domain string
	// MaxEntries limits the table, tombstones included: further entries of other peers are refused. 0 means 262144.
	MaxEntries int
	// Hold is how long the names of a peer that has left are still answered, so that a restart of its program does not interrupt
	// them. If another peer has the name too, only the addresses there are. [Table.Run] ends it. 0 means not at all.
	Hold time.Duration
	// Keep reports whether an entry of this peer that others remember from a previous run is still right. Then it is taken over,
	// and otherwise withdrawn. It is called with the table locked. Nil withdraws all that are not registered again.
	Keep func(Entry) bool
	// Suspect reports whether a peer that is still a member of the mesh appears to be unreachable.
	// Lookups omit the addresses of suspect peers unless all owners of the name are suspect. The
	// function is called during lookups, only for names that several peers have registered. It must
	// not block or call the table. If nil, no peer is suspect.
	Suspect func(peer.Name) bool
	// Now is the clock. Nil means time.Now.
	Now func() time.Time
	// Log receives what an operator should know. Nil discards it.
	Log *slog.Logger
}

// Table is one peer's copy of the names. It is safe for concurrent use.
type Table struct {
	// constant
	self       peer.Name
	bus        gossip.Bus
	sender     gossip.Sender
	domain     string // lower case
	maxEntries int
	hold       time.Duration
	keep       func(Entry) bool
	now        func() time.Time
	made       time.Time
	log        *slog.Logger
	state      *state

	run     lifecycle.Run
	counts  counts
	changes atomic.Uint64 // counts changes of recs, under mu
	pending pending

	// membership is held while entries are dropped or merged because of a change of the members, so that neither acts on an
	// outdated list. It is taken before mu, and guards left.
	membership sync.Mutex
	left       map[peer.Name]time.Time // peers that have left, and when their entries are dropped
	peerLeft   chan struct{}           // wakes Run after that; capacity 1

	mu    sync.RWMutex // guards all below
	recs  *records
	heard bool // a neighbour has sent its table, or a part of it
}

// New returns an empty table, and joins the channel of the bus. It starts nothing.
func New(c Config) (*Table, error) {
	if c.Bus == nil {
		return nil, errors.New("dns: Config.Bus is required")
	}
	if c.MaxEntries < 0 {
		return nil, fmt.Errorf("dns: Config.MaxEntries must not be negative: %d", c.MaxEntries)
	}
	domain := lower(fqdn(c.Domain))
	if c.Domain == "" {
		domain = DefaultDomain
	}
	if err := checkName(domain); err != nil {
		return nil, fmt.Errorf("dns: domain: %w", err)
	}
	t := &Table{
		self:       c.Bus.Self().Name,
		bus:        c.Bus,
		domain:     domain,
		maxEntries: cmp.Or(c.MaxEntries, defaultMaxEntries),
		hold:       c.Hold,
		keep:       c.Keep,
		left:       map[peer.Name]time.Time{},
		peerLeft:   make(chan struct{}, 1),
		now:        c.Now,
		log:        c.Log,
		recs:       newRecords(domain),
	}
	t.state = &state{t: t}
	if c.Suspect != nil {
		t.recs.suspect = func(p peer.Name) bool { return p != t.self && c.Suspect(p) }
	}
	if t.now == nil {
		t.now = time.Now
	}
	if t.log == nil {
		t.log = slog.New(slog.DiscardHandler)
	}
	t.made = t.now()
	sender, err := c.Bus.Join(Channel, receiver{t})
	if err != nil {
		return nil, fmt.Errorf("dns: %w", err)
	}
	t.sender = sender
	return t, nil
}

// Run removes expired tombstones every 30 minutes, and ends holds, until ctx ends; then it returns nil. The table also answers
// and gossips while Run is not running. Run may be called once.
func (t *Table) Run(ctx context.Context) error {
	if err := t.run.Begin(); err != nil {
		return fmt.Errorf("dns: %w", err)
	}
	expire := time.NewTicker(expireInterval)
	defer expire.Stop()
	holds := time.NewTimer(0)
	defer holds.Stop()
	for {
		holds.Reset(t.endHolds(t.now()))
		select {
		case <-t.peerLeft:
		case <-holds.C:
		case <-expire.C:
			t.mergePending(t.now())
			t.expire(t.now().Unix())
		case <-ctx.Done():
			return nil
		}
	}
}

func (t *Table) expire(now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ours := now - (ownTombstoneAge - tombstoneAge)
	gone := func(e Entry) bool { return expired(e, now) && (e.Origin != t.self || expired(e, ours)) }
	if t.recs.dropFunc(gone) {
		t.changes.Add(1)
	}
}

// expired reports whether an entry is a tombstone that is not needed any more.
func expired(e Entry, now int64) bool {
	return !e.Live() && (now-e.Tombstone > tombstoneAge || e.Tombstone-now > tombstoneAhead)
}

// Domain returns the domain of the table, in lower case and with final dot.
func (t *Table) Domain() string { return t.domain }

// Register adds an address of a name, on behalf of owner, and announces it to all peers. The final dot of name may be
// missing; a name without the domain is outside of it. A call may be repeated, and announces the entry again.
//
// Errors wrap ErrOutsideDomain, ErrInvalidName or ErrNotIPv4.
func (t *Table) Register(name, owner string, addr netip.Addr) error {
	name, addr = fqdn(name), addr.Unmap()
	if !within(lower(name), t.domain) {
		return fmt.Errorf("dns: register %q: %w %s", name, ErrOutsideDomain, t.domain)
	}
	if err := checkName(storedName(name)); err != nil {
		return fmt.Errorf("dns: register: %w", err)
	}
	if len(owner) > maxOwner {
		return fmt.Errorf("dns: register %s: %w: owner of %d bytes, at most %d", name, ErrInvalidName, len(owner), maxOwner)
	}
	if !addr.Is4() {
		return fmt.Errorf("dns: register %s: %w: %v", name, ErrNotIPv4, addr)
	}
	e := t.restore(Entry{Hostname: storedName(name), Origin: t.self, Owner: owner, Addr: addr})
	t.broadcast([]Entry{e})
	return nil
}

// restore makes an entry of ours live, and returns it as stored.
func (t *Table) restore(e Entry) Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old, ok := t.recs.get(e); ok {
		if old.Live() {
			return old
		}
		e.Version = old.Version + 1
	}
	t.changes.Add(1)
	return t.recs.put(e)
}

// Match selects entries of this peer: those that match all fields that are not zero. The zero Match selects none, so that a
// field that is empty by mistake removes nothing; see [Table.UnregisterAll].
type Match struct {
	Name  string     // full name, case ignored; the final dot may be missing
	Owner string     // exactly
	Addr  netip.Addr // exactly
}

// normal brings the fields into the form of keys.
func (m Match) normal() Match {
	if m.Name != "" {
		m.Name = lower(fqdn(m.Name))
	}
	m.Addr = m.Addr.Unmap()
	return m
}

func (m Match) matches(k key) bool {
	return (m.Name == "" || m.Name == publicName(k.name)) && (m.Owner == "" || m.Owner == k.owner) &&
		(!m.Addr.IsValid() || m.Addr == k.addr)
}

// Unregister removes entries that this peer has registered, announces that to all peers, and returns their number. It cannot
// remove entries of other peers.
func (t *Table) Unregister(m Match) int {
	if m == (Match{}) {
		return 0
	}
	return t.remove(m.normal().matches)
}

// UnregisterAll removes all entries that this peer has registered, like [Table.Unregister].
func (t *Table) UnregisterAll() int { return t.remove(func(key) bool { return true }) }

func (t *Table) remove(which func(key) bool) int {
	removed := t.markRemoved(which, t.now().Unix())
	t.broadcast(removed)
	return len(removed)
}

// markRemoved turns entries of ours into tombstones, and returns them.
func (t *Table) markRemoved(which func(key) bool, now int64) (removed []Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for rec := range t.recs.origins[t.self] {
		if e := rec.Entry; e.Live() && which(rec.key) {
			e.Tombstone, e.Version = now, e.Version+1
			removed = append(removed, t.recs.put(e))
		}
	}
	if len(removed) > 0 {
		t.changes.Add(1)
	}
	return removed
}

// broadcast sends entries to all peers. It keeps the slice.
func (t *Table) broadcast(entries []Entry) {
	if d := newDelta(t.now().Unix(), entries); d != nil {
		t.sender.Broadcast(d)
	}
}

// Ready reports whether the table has the names of other peers, as far as it can know: in the first seconds that takes a message from a
// neighbour.
func (t *Table) Ready() bool {
	if t.now().Sub(t.made) >= learnTime {
		return true
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.heard && t.pending.size() == 0
}

// Lookup returns the addresses of a name, in ascending order and without duplicates. Case is ignored, and the final dot may
// be missing. ok is false if the name does not exist; a name in the domain exists without addresses if there are names below
// it. The caller may change the slice.
func (t *Table) Lookup(name string) (addrs []netip.Addr, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.lookup(name)
}

// Reverse returns a name of the address: the first one in the order of Entries.
func (t *Table) Reverse(addr netip.Addr) (name string, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.reverse(addr.Unmap())
}

// Entries returns a copy of the table, tombstones included, ordered by lower-case name, origin, owner and address.
func (t *Table) Entries() []Entry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.sorted()
}

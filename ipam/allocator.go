package ipam

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// Allocator allocates addresses on behalf of one peer. It is safe for concurrent use.
//
// Methods that change state or need the ring block until [Allocator.Run] has started. Addresses
// that [New] loaded from the store can be looked up immediately.
//
// Once the bus has failed or stopped, a call that needs another peer fails with an error that wraps
// [gossip.ErrStopped] and the cause. Calls that this peer can answer alone keep working.
type Allocator struct {
	bus    gossip.Bus
	sender gossip.Sender
	store  Store // nil: nothing is stored
	now    func() time.Time
	codec  wire.Codec

	support  *patchSupport
	channel  string
	presence *presence.Tracker // may be nil

	published  atomic.Pointer[snapshot] // the state to gossip; it contains only committed changes
	commitWake chan struct{}            // wakes commitLoop
	sendWake   chan struct{}            // wakes sendLoop
	run        lifecycle.Run
	stopper    lifecycle.Stopper
	ending     sync.Once
	reportRun  func(error) // logs that Run was not called

	mu        sync.Mutex // guards the fields below
	core      *core
	group     groupCommit
	running   bool
	ended     bool
	early     []earlyState
	commits   uint64
	storeErr  error  // of the last commit
	sendQueue outbox // messages whose changes have been committed
}

// New validates c, joins the bus and loads the store. It starts no goroutines; call [Allocator.Run]
// next.
//
// If the bus is a [presence.Provider], the allocator tells it which peers own ranges. A peer that was removed,
// or whose ranges were reclaimed, then counts as [presence.Gone], so that its names, backends and routes are
// dropped at once. The allocator itself depends only on the members of the bus.
//
// If the store was written for a different peer name, or has addresses outside the universe, the allocator
// logs a warning and sets that data aside within the store. A later start with the matching name and
// universe uses it again, except for addresses that this peer has freed in between. The store keeps four
// such sets; a fifth set displaces the earlier set with the fewest addresses.
func New(c Config) (*Allocator, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}

	saved, err := loadStored(c.Store)
	if err != nil {
		return nil, err
	}
	if c.Bus == nil {
		if err := c.useSoloBus(&saved); err != nil {
			return nil, err
		}
	}

	a := &Allocator{
		bus:        c.Bus,
		store:      c.Store,
		now:        c.Now,
		commitWake: make(chan struct{}, 1),
		sendWake:   make(chan struct{}, 1),
		group:      newGroupCommit(),
		support:    newPatchSupport(c.Bus),
	}
	if a.core, err = newCore(c, membership{c.Bus}, saved); err != nil {
		return nil, err
	}
	a.core.usesPatches = a.usesPatches
	a.core.transfers.acceptsPatches = a.support.accepts
	channel := Channel
	a.codec = new(wire.Gob)
	if !a.core.is4() {
		channel, a.codec = Channel6, wire.Compact{}
	}
	a.channel = cmp.Or(c.Channel, channel)
	a.published.Store(a.core.snapshot(nil))
	a.core.boot.useSeeds(a.now())
	a.core.requests.adopt(c.Adopt)
	if a.sender, err = c.Bus.Join(a.channel, receiver{a}); err != nil {
		return nil, fmt.Errorf("ipam: %w", err)
	}
	a.reportRun = func(err error) { a.core.log.Warn("allocator is not running", "err", err) }

	a.presence = presenceOf(c.Bus, a.sender)
	a.reportOwners(nil)
	return a, nil
}

// presenceOf returns the tracker of a bus, or nil. The sender has it if a wrapper hides the method of the bus.
func presenceOf(bus gossip.Bus, sender gossip.Sender) *presence.Tracker {
	if p, ok := bus.(presence.Provider); ok {
		return p.Presence()
	}
	if p, ok := sender.(presence.Provider); ok {
		return p.Presence()
	}
	return nil
}

// membership implements [liveness.Members].
type membership struct{ bus gossip.Bus }

func (m membership) Reachable(n peer.Name) bool {
	_, ok := m.bus.Member(n)
	return ok
}

func (m membership) isLeaf(n peer.Name) bool {
	member, _ := m.bus.Member(n)
	return member.Leaf
}

func (m membership) Count() int { return len(m.bus.Members()) }

func (m membership) Names() []peer.Name {
	members := m.bus.Members()
	out := make([]peer.Name, len(members))
	for i, x := range members {
		out[i] = x.Name
	}
	return out
}

// Allocate assigns an address in subnet to owner and returns it with the subnet's prefix length. A
// zero subnet selects the default subnet. If the owner already has an address in the subnet,
// Allocate returns that address; see [Allocator.Verify]. The owner is any string of 1 to 1,024
// bytes, such as a container ID.
//
// Allocate blocks while the ring is being bootstrapped, while allocation is paused, or while it
// waits for space from another peer or from [Allocator.OnFull]. If ctx is done first, the error
// wraps [ErrNoRing], [ErrNotGiving] or [ErrExhausted], respectively. To get ErrExhausted without
// waiting for an address to become free, set [Preference.FailIfFull].
//
// The first and last addresses of a subnet are never allocated. In IPv4 they are the network and
// broadcast addresses; in IPv6 the first is the Subnet-Router anycast address (RFC 4291, section
// 2.6.1).
//
// Allocate can fail after it has chosen an address, if ctx is cancelled at that moment or the store
// fails. The owner then keeps the address, and can either retry or free it. An address chosen for
// [Anonymous] is freed automatically.
func (a *Allocator) Allocate(ctx context.Context, owner string, subnet netip.Prefix) (netip.Prefix, error) {
	return a.AllocatePreferred(ctx, owner, subnet, Preference{})
}

// AllocatePreferred is like [Allocator.Allocate], but chooses a new address according to a preference.
func (a *Allocator) AllocatePreferred(ctx context.Context, owner string, subnet netip.Prefix, preference Preference) (netip.Prefix, error) {
	if !subnet.IsValid() {
		subnet = a.core.subnet
	}
	if err := errors.Join(checkOwner(owner), checkSubnet(subnet)); err != nil {
		return netip.Prefix{}, fmt.Errorf("ipam: %w", err)
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return netip.Prefix{}, fmt.Errorf("ipam: allocate for %s: %w", owner, ErrClosed)
	}
	p, w, err := a.core.requests.allocate(owner, subnet, preference, a.now())
	b := a.unlock()
	if err != nil {
		return netip.Prefix{}, err
	}
	if w != nil {
		if err := a.wait(ctx, w); err != nil {
			a.freeAnonymous(owner, w.result)
			return netip.Prefix{}, fmt.Errorf("ipam: allocate in %v for %s: %w", subnet, owner, err)
		}
		a.mu.Lock()
		b, p = a.unlock(), w.result
	}
	if err := a.committed(ctx, b); err != nil {
		a.freeAnonymous(owner, p)
		return netip.Prefix{}, fmt.Errorf("ipam: allocate for %s: %w", owner, err)
	}
	return p, nil
}

// Shortage explains why [Allocator.Allocate] waits for an address in a subnet that is not full. It
// names a peer that has free addresses there, and that is unreachable or has not responded. The result
// is empty if no other peer has free addresses. A zero subnet selects the default subnet.
func (a *Allocator) Shortage(subnet netip.Prefix) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	subnet = cmp.Or(subnet.Masked(), a.core.subnet)
	if !a.core.isSubnet(subnet) {
		return ""
	}
	return a.core.requests.shortage(subnet, a.now())
}

// freeAnonymous frees the address that a failed call has allocated for [Anonymous]. The caller
// never learns that address, so it could not free the address itself.
func (a *Allocator) freeAnonymous(owner string, p netip.Prefix) {
	if owner != Anonymous || !p.IsValid() {
		return
	}
	a.mu.Lock()
	defer a.unlock()
	a.core.requests.freeAddrs(p.Addr().String(), func(x netip.Prefix) bool { return x.Addr() == p.Addr() })
	a.core.requests.retryAllocs(a.now())
}

// Claim records that owner uses a specific address. If the address lies in another peer's range,
// Claim asks that peer for it and waits for the response. Addresses outside the universe are
// recorded without asking any peer.
//
// Claim succeeds if owner already has the address, and fails with [ErrConflict] if a different
// owner or peer is using it.
func (a *Allocator) Claim(ctx context.Context, owner string, p netip.Prefix) error {
	if err := errors.Join(checkOwner(owner), a.core.checkAddr(p)); err != nil {
		return fmt.Errorf("ipam: %w", err)
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return fmt.Errorf("ipam: claim %v: %w", p, ErrClosed)
	}
	w, err := a.core.requests.claim(owner, p, a.now())
	b := a.unlock()
	if err != nil {
		return err
	}
	if w != nil {
		if err := a.wait(ctx, w); err != nil {
			return fmt.Errorf("ipam: claim %v for %s: %w", p, owner, err)
		}
		a.mu.Lock()
		b = a.unlock()
	}
	if err := a.committed(ctx, b); err != nil {
		return fmt.Errorf("ipam: claim %v for %s: %w", p, owner, err)
	}
	return nil
}

// Prime blocks until the address ring exists, and starts the bootstrap if necessary.
func (a *Allocator) Prime(ctx context.Context) error {
	a.mu.Lock()
	if a.ended || a.core.released {
		defer a.mu.Unlock()
		if a.ended {
			return fmt.Errorf("ipam: prime: %w", ErrClosed)
		}
		return fmt.Errorf("ipam: prime: %w", ErrReleased)
	}
	a.core.boot.startVote(a.now())
	if a.core.hasRing() {
		b := a.unlock()
		return a.committed(ctx, b)
	}
	if a.core.requests.waiting.len() >= maxWaiting {
		a.mu.Unlock()
		return fmt.Errorf("ipam: prime: %w", ErrBusy)
	}
	w := newWaiter("")
	a.core.requests.waiting.primes = append(a.core.requests.waiting.primes, w)
	a.unlock()
	if err := a.wait(ctx, w); err != nil {
		return fmt.Errorf("ipam: prime: %w", err)
	}
	return nil
}

// Lookup returns the owner's addresses in subnet, oldest first. A zero subnet selects the default
// subnet. The first and last addresses of the subnet are never returned.
func (a *Allocator) Lookup(owner string, subnet netip.Prefix) []netip.Prefix {
	if !subnet.IsValid() {
		subnet = a.core.subnet
	}
	hosts := addr.FromPrefix(subnet).Hosts()
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []netip.Prefix
	for _, p := range a.core.allocated.of(owner) {
		if p.Addr().Is4() == subnet.Addr().Is4() && hosts.Contains(addr.FromNetip(p.Addr())) {
			out = append(out, p)
		}
	}
	return out
}

// Owned lists an owner's addresses, oldest first.
type Owned struct {
	Owner string         `json:"owner"`
	Addrs []netip.Prefix `json:"addrs"`
}

// Owners returns all owners and their addresses, sorted by owner name.
func (a *Allocator) Owners() []Owned {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make([]Owned, 0, len(a.core.allocated.addrs))
	for owner, list := range a.core.allocated.addrs {
		out = append(out, Owned{owner, slices.Clone(list)})
	}
	slices.SortFunc(out, func(x, y Owned) int { return cmp.Compare(x.Owner, y.Owner) })
	return out
}

// Free undoes [Allocator.Allocate] for one of the owner's addresses, and waits until the change is
// stored. It fails with [ErrNotOwned] if the address does not belong to owner. Unlike
// [Allocator.Release], which gives up all ranges of this peer, it leaves the allocator in service.
// The address may be allocated again at once, unless [Config.ReuseAfter] is set.
func (a *Allocator) Free(ctx context.Context, owner string, ip netip.Addr) error {
	switch found, err := a.free(ctx, owner, func(p netip.Prefix) bool { return p.Addr() == ip }); {
	case err != nil:
		return fmt.Errorf("ipam: free %v: %w", ip, err)
	case !found:
		return fmt.Errorf("ipam: free: %w: address %v not found for %s", ErrNotOwned, ip, owner)
	}
	return nil
}

// FreeAll releases all of the owner's addresses and waits until the change is stored. It fails with
// [ErrNotOwned] if the owner has no addresses. It does not cancel the owner's pending calls.
func (a *Allocator) FreeAll(ctx context.Context, owner string) error {
	switch found, err := a.free(ctx, owner, func(netip.Prefix) bool { return true }); {
	case err != nil:
		return fmt.Errorf("ipam: free all of %s: %w", owner, err)
	case !found:
		return fmt.Errorf("ipam: free all: %w: no addresses for %s", ErrNotOwned, owner)
	}
	return nil
}

func (a *Allocator) free(ctx context.Context, owner string, match func(netip.Prefix) bool) (found bool, err error) {
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return false, ErrClosed
	}
	found = a.core.requests.freeAddrs(owner, match)
	a.core.requests.retryAllocs(a.now())
	return found, a.committed(ctx, a.unlock())
}

// DefaultSubnet returns the subnet used by calls that do not specify a subnet.
func (a *Allocator) DefaultSubnet() netip.Prefix { return a.core.subnet }

func checkOwner(owner string) error {
	if owner == "" || len(owner) > maxOwner {
		return fmt.Errorf("%w: want 1 to %d bytes, not %d", ErrInvalidOwner, maxOwner, len(owner))
	}
	return nil
}

package ipam

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/lifecycle"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Allocator allocates the addresses of one peer. It is safe for concurrent use.
//
// Calls that change anything, or that need a ring, wait for Run. Addresses that [New] has loaded can be looked up at once.
type Allocator struct {
	bus    gossip.Bus
	sender gossip.Sender
	store  Store // nil: nothing is stored
	now    func() time.Time
	codec  wire.Codec

	published atomic.Pointer[snapshot] // our state as it is gossiped; all of it is stored
	kick      chan struct{}            // has an element while there is something to store or to send
	toSend    chan struct{}            // has an element while the post is not empty
	run       lifecycle.Run
	reportRun func(error) // logs that Run was not called

	mu       sync.Mutex // guards all below
	core     *core
	next     *batch // gathers what is dirty
	flight   *batch // being committed; nil if none
	running  bool
	ended    bool
	early    []earlyState
	commits  uint64
	storeErr error // of the last commit

	postMu sync.Mutex // guards post; may be taken with mu held
	post   outbox     // stored, and to be sent
}

// batch is one commit, and what waits for it.
type batch struct {
	done chan struct{} // closed when err is valid
	err  error
}

func newBatch() *batch { return &batch{done: make(chan struct{})} }

// New checks c, joins the bus, and loads the store. It starts nothing; see Run.
//
// If the store belongs to another peer name or universe, its contents are reported to the log and replaced.
func New(c Config) (*Allocator, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	a := &Allocator{
		bus:    c.Bus,
		store:  c.Store,
		now:    c.Now,
		kick:   make(chan struct{}, 1),
		toSend: make(chan struct{}, 1),
		next:   newBatch(),
	}
	if a.core, err = newCore(c, membership{c.Bus}); err != nil {
		return nil, err
	}
	channel := Channel
	a.codec = new(wire.Gob)
	if !a.core.is4() {
		channel, a.codec = Channel6, wire.Compact{}
	}
	a.published.Store(a.core.snapshot(nil))
	a.core.bootstrapSeeds(a.now())
	a.core.adopt(c.Adopt)
	if a.sender, err = c.Bus.Join(channel, receiver{a}); err != nil {
		return nil, fmt.Errorf("ipam: %w", err)
	}
	a.reportRun = func(err error) { a.core.log.Warn("allocator is not running", "err", err) }
	return a, nil
}

// membership implements [liveness.Members].
type membership struct{ bus gossip.Bus }

func (m membership) Reachable(n peer.Name) bool {
	_, ok := m.bus.Member(n)
	return ok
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

// Allocate gives owner an address of subnet, and returns it with the prefix length of the subnet. The zero subnet is the
// default one. An owner has one address in a subnet, so the call may be repeated. It waits for the bootstrap, and for a range
// from another peer, until ctx ends; see [ErrNoRing] and [ErrExhausted].
//
// The first and the last address of the subnet are not allocated: of IPv4 they are those of the network and broadcast; of
// IPv6 the first is the anycast address of routers (RFC 4291, 2.6.1).
//
// The call can fail although an address was found: ctx ends at that moment, or the store fails. The address stays with the
// owner then, which may repeat the call or free it; an address for [Anonymous] is freed.
func (a *Allocator) Allocate(ctx context.Context, owner string, subnet netip.Prefix) (netip.Prefix, error) {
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
	p, w, err := a.core.allocate(owner, subnet, a.now())
	b := a.unlock()
	if err != nil {
		return netip.Prefix{}, err
	}
	if w != nil {
		if err := a.wait(ctx, w); err != nil {
			a.takeBack(owner, w.result)
			return netip.Prefix{}, fmt.Errorf("ipam: allocate in %v for %s: %w", subnet, owner, err)
		}
		a.mu.Lock()
		b, p = a.unlock(), w.result
	}
	if err := a.committed(ctx, b); err != nil {
		a.takeBack(owner, p)
		return netip.Prefix{}, fmt.Errorf("ipam: allocate for %s: %w", owner, err)
	}
	return p, nil
}

// takeBack frees the address of a failed call for [Anonymous], which no caller knows of.
func (a *Allocator) takeBack(owner string, p netip.Prefix) {
	if owner != Anonymous || !p.IsValid() {
		return
	}
	a.mu.Lock()
	defer a.unlock()
	a.core.freeAddrs(p.Addr().String(), func(x netip.Prefix) bool { return x.Addr() == p.Addr() })
	a.core.retryAllocs(a.now())
}

// Claim records that owner has an address that was not allocated by this process. If another peer owns the range, Claim asks
// it for the address, and waits for the answer. It fails with [ErrConflict] if another owner or peer has the address, and
// succeeds if owner has it already. Addresses outside the universe are recorded without asking.
func (a *Allocator) Claim(ctx context.Context, owner string, p netip.Prefix) error {
	if err := errors.Join(checkOwner(owner), a.core.checkAddr(p)); err != nil {
		return fmt.Errorf("ipam: %w", err)
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return fmt.Errorf("ipam: claim %v: %w", p, ErrClosed)
	}
	w, err := a.core.claim(owner, p, a.now())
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

// Prime waits until there is an address ring. If there is none, it starts the bootstrap.
func (a *Allocator) Prime(ctx context.Context) error {
	a.mu.Lock()
	if a.ended || a.core.released {
		defer a.mu.Unlock()
		if a.ended {
			return fmt.Errorf("ipam: prime: %w", ErrClosed)
		}
		return fmt.Errorf("ipam: prime: %w", ErrReleased)
	}
	a.core.startVote(a.now())
	if a.core.hasRing() {
		b := a.unlock()
		return a.committed(ctx, b)
	}
	if a.core.waiting.len() >= maxWaiting {
		a.mu.Unlock()
		return fmt.Errorf("ipam: prime: %w", ErrBusy)
	}
	w := newWaiter("")
	a.core.waiting.primes = append(a.core.waiting.primes, w)
	a.unlock()
	if err := a.wait(ctx, w); err != nil {
		return fmt.Errorf("ipam: prime: %w", err)
	}
	return nil
}

// Lookup returns the addresses that owner has in subnet, in the order in which it got them. The zero subnet is the default
// one. The first and the last address of the subnet are not listed.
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

// Owned is an owner with its addresses, in the order in which it got them.
type Owned struct {
	Owner string         `json:"owner"`
	Addrs []netip.Prefix `json:"addrs"`
}

// Owners lists all owners with their addresses, by name.
func (a *Allocator) Owners() []Owned {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make([]Owned, 0, len(a.core.allocated.addrs))
	for owner, list := range a.core.allocated.addrs {
		out = append(out, Owned{owner, slices.Clone(list)})
	}
	slices.SortFunc(out, func(x, y Owned) int {
		if x.Owner < y.Owner {
			return -1
		}
		return 1
	})
	return out
}

// Free takes an address from owner. It returns when that is stored. It fails with [ErrNotOwned] if owner does not have the
// address.
func (a *Allocator) Free(ctx context.Context, owner string, ip netip.Addr) error {
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return fmt.Errorf("ipam: free %v: %w", ip, ErrClosed)
	}
	found := a.core.freeAddrs(owner, func(p netip.Prefix) bool { return p.Addr() == ip })
	a.core.retryAllocs(a.now())
	if err := a.committed(ctx, a.unlock()); err != nil {
		return fmt.Errorf("ipam: free %v: %w", ip, err)
	}
	if !found {
		return fmt.Errorf("ipam: free: %w: address %v not found for %s", ErrNotOwned, ip, owner)
	}
	return nil
}

// FreeAll takes all addresses from owner. It returns when that is stored. It fails with [ErrNotOwned] if owner has none.
// Waiting calls for this owner go on.
func (a *Allocator) FreeAll(ctx context.Context, owner string) error {
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return fmt.Errorf("ipam: free all of %s: %w", owner, ErrClosed)
	}
	found := a.core.freeAddrs(owner, func(netip.Prefix) bool { return true })
	a.core.retryAllocs(a.now())
	if err := a.committed(ctx, a.unlock()); err != nil {
		return fmt.Errorf("ipam: free all of %s: %w", owner, err)
	}
	if !found {
		return fmt.Errorf("ipam: free all: %w: no addresses for %s", ErrNotOwned, owner)
	}
	return nil
}

// Release removes this peer from the address ring: another peer gets all our ranges, our allocations are dropped, and waiting
// and later calls fail with [ErrReleased]. It returns when this is stored and was passed to the bus. There is no
// confirmation: keep Run and the bus running for about a second, until a neighbour has received it. Ranges that other peers give
// us in that time, since they are leaving as well or answer an earlier request, are passed on.
//
// A peer of Weave Net 2.8 cannot hold ranges that were reclaimed. If there is no other peer, we keep these, and the log says
// so. A peer that has lost its store, and has reached no majority since, keeps its ranges until the others reclaim them.
func (a *Allocator) Release(ctx context.Context) error {
	var known []peer.Name
	for _, m := range a.bus.Members() {
		known = append(known, m.Name)
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return fmt.Errorf("ipam: release: %w", ErrClosed)
	}
	a.core.release(known)
	b := a.pending()
	a.unlock()
	if err := a.committed(ctx, b); err != nil {
		return fmt.Errorf("ipam: release: %w", err)
	}
	return nil
}

// TakeOver gives us all ranges of a peer that is gone for good, and returns how many addresses became free here. First it
// asks the reachable peers for their rings, for a few seconds at most, so that it does not take ranges that the peer had
// given away; the log names the peers that do not answer. Disputes with the peer end in our favour.
//
// It fails with [ErrReachable] for a peer in the mesh, and returns 0 for ourselves and for a peer without ranges. Only one
// peer of a cluster may take over another: the operator has to see to that.
func (a *Allocator) TakeOver(ctx context.Context, gone peer.Name) (uint64, error) {
	var others []peer.Name
	for _, m := range a.bus.Members() {
		if m.Name != a.core.self && m.Name != gone {
			others = append(others, m.Name)
		}
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return 0, fmt.Errorf("ipam: take over %v: %w", gone, ErrClosed)
	}
	done := a.core.collectRings(others, a.now())
	a.unlock()
	select {
	case <-done:
	case <-ctx.Done():
		return 0, fmt.Errorf("ipam: take over %v: %w", gone, ctx.Err())
	}
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return 0, fmt.Errorf("ipam: take over %v: %w", gone, ErrClosed)
	}
	n, err := a.core.takeOver(gone, others, a.now())
	b := a.pending()
	a.unlock()
	if err != nil {
		return 0, err
	}
	if err := a.committed(ctx, b); err != nil {
		return 0, fmt.Errorf("ipam: take over %v: %w", gone, err)
	}
	return n, nil
}

// Find returns the peer that text names, by nickname or by name. ok is false if it is not known. It fails with [ErrAmbiguous]
// if several peers have the nickname.
func (a *Allocator) Find(text string) (name peer.Name, ok bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.core.find(text)
}

// DefaultSubnet returns the subnet of calls that name none.
func (a *Allocator) DefaultSubnet() netip.Prefix { return a.core.subnet }

func checkOwner(owner string) error {
	if owner == "" || len(owner) > maxOwner {
		return fmt.Errorf("%w: want 1 to %d bytes, not %d", ErrInvalidOwner, maxOwner, len(owner))
	}
	return nil
}

func (c *core) checkAddr(p netip.Prefix) error {
	if !p.IsValid() || p.Addr().BitLen() != c.prefix.Addr().BitLen() || p.Addr().Is4In6() {
		return fmt.Errorf("%w - not an address of the family of %v with a prefix length: %v", ErrInvalidSubnet, c.prefix, p)
	}
	return nil
}

package ipam

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/block"
	"github.com/overweave/overweave/ipam/internal/space"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// BlockConfig configures a [BlockAllocator]. Bus, Store and one of Range and IPv4 are required.
type BlockConfig struct {
	// Bus carries the allocator's announcements and tracks the peers.
	Bus gossip.Bus
	// Range is the IPv6 prefix of the network, a /64 or larger. It must be the same on every peer.
	Range netip.Prefix
	// IPv4 is used if Range is zero. The range is then a unique local /48 (RFC 4193) whose global
	// ID is a hash of the peers that founded this allocator's ring. All peers have already agreed
	// on that list and stored it, so they arrive at the same range without another vote.
	IPv4 *Allocator
	// DefaultSubnet is the subnet used by calls that do not specify a subnet. It requires Range.
	// Zero means the first /64 of the range.
	DefaultSubnet netip.Prefix
	// Store persists the allocations. It must not be shared with an [Allocator]. Use a [MemStore]
	// only if no address stays in use after the program has exited. Addresses that were
	// stored under another peer name are set aside, as holdings in 100::/64, until that name returns.
	Store Store
	// Adopt lists addresses that are already in use on this host. IPv4 addresses are ignored.
	Adopt []Holding
	// ReuseAfter is how long the allocator avoids a freed address; see [Config.ReuseAfter]. If the rest of
	// this peer's block is in use, it allocates the address that was freed first. Zero means no delay.
	ReuseAfter time.Duration
}

// BlockAllocator allocates IPv6 addresses without a ring. An address consists of a 64-bit subnet
// prefix, the 48-bit peer name and a 16-bit number, so every peer owns a block of 65,535 addresses
// in each subnet. Peers never wait for each other, a partition cannot cause duplicates, and there is
// nothing to reclaim from a dead peer. Peers without a BlockAllocator may be part of the mesh.
//
// Addresses are unique as long as peer names are, which mesh.Router checks. Peers announce their
// range and any address that they use outside their own block; [BlockAllocator.Status] reports
// disagreements.
//
// Its methods behave like the corresponding methods of [Allocator], and are safe for concurrent
// use. Concurrent calls share a commit to the store. If that commit fails, none of their changes takes effect.
type BlockAllocator struct {
	cfg     BlockConfig
	self    peer.Name
	notices *gossip.Map // see blocknotice.go
	heard   announcements
	started time.Time // the times in delay count from here

	extras blockExtras // belongs to the commit in progress

	mu        sync.Mutex // guards the fields below; not held while the store commits
	allocated allocations
	taken     space.Set           // the allocated and the reserved addresses, for finding the lowest free address
	foreign   map[netip.Addr]bool // the allocated addresses outside this peer's blocks
	delay     reuseDelay

	// These fields hold the uncommitted changes; see blockcommit.go.
	group          groupCommit
	staged         Change // the content of the next batch
	reservedOwners map[string]*batch
	reservedAddrs  map[netip.Addr]*batch
}

// NewBlockAllocator validates c, joins the bus and loads the store. It starts no goroutines; call
// [BlockAllocator.Run] next.
func NewBlockAllocator(c BlockConfig) (*BlockAllocator, error) {
	var err error
	switch {
	case c.Bus == nil:
		err = errors.New("BlockConfig.Bus is required, because the addresses contain the peer name; use an Allocator on a single host")
	case c.ReuseAfter < 0:
		err = errors.New("BlockConfig.ReuseAfter is negative; use zero for no delay")
	case c.Range.IsValid():
		err = cmp.Or(checkBlockSubnet(c.Range, c.Range), checkBlockSubnet(cmp.Or(c.DefaultSubnet, c.Range), c.Range))
	case c.IPv4 == nil:
		err = errors.New("BlockConfig.Range or BlockConfig.IPv4 is required")
	case c.DefaultSubnet.IsValid():
		err = errors.New("BlockConfig.DefaultSubnet requires BlockConfig.Range")
	}
	if err == nil && c.Store == nil {
		err = errors.New("BlockConfig.Store is required; " + storeRemedy)
	}
	if err != nil {
		return nil, fmt.Errorf("ipam: %w", err)
	}

	a := &BlockAllocator{
		cfg:            c,
		self:           c.Bus.Self().Name,
		started:        time.Now(),
		group:          newGroupCommit(),
		foreign:        map[netip.Addr]bool{},
		reservedOwners: map[string]*batch{},
		reservedAddrs:  map[netip.Addr]*batch{},
	}
	a.delay.length = c.ReuseAfter
	if a.notices, err = gossip.NewMap(gossip.MapConfig{Bus: c.Bus, Channel: blockChannel, CanWait: isRangeNotice}); err != nil {
		return nil, fmt.Errorf("ipam: %w", err)
	}
	if err := a.load(); err != nil {
		_ = a.Close() // so that the caller can try again
		return nil, err
	}
	return a, nil
}

// load restores the allocations of this peer, and adds the adopted addresses.
func (a *BlockAllocator) load() error {
	holdings, extras, err := loadBlocks(a.cfg.Store, a.self)
	if err != nil {
		return err
	}
	a.extras = extras
	a.delay.add(0, extras.delayed...)
	a.apply(Change{Put: holdings})

	var change Change
	adopted := map[netip.Addr]bool{}
	for _, h := range a.cfg.Adopt {
		addr := h.Addr.Addr()
		if _, taken := a.allocated.owner(addr); !taken && !adopted[addr] && block.Is6(addr) {
			adopted[addr], change.Put = true, append(change.Put, holding(h.Owner, h.Addr))
		}
	}
	return a.change("", netip.Addr{}, func() (Change, error) { return change, nil })
}

// holding returns the record of an allocation, with the owner that [Anonymous] stands for.
func holding(owner string, p netip.Prefix) Holding {
	if owner == Anonymous {
		owner = p.Addr().String()
	}
	return Holding{owner, p}
}

func checkBlockSubnet(subnet, within netip.Prefix) error {
	switch {
	case !block.Is6(subnet.Addr()) || !subnet.Addr().IsGlobalUnicast() || subnet != subnet.Masked():
		return fmt.Errorf("%w %v: want a unicast IPv6 prefix without host bits", ErrInvalidSubnet, subnet)
	case subnet.Bits() > block.SubnetBits:
		return fmt.Errorf("%w %v: an IPv6 subnet must be a /%d or larger", ErrInvalidSubnet, subnet, block.SubnetBits)
	case !within.Contains(subnet.Addr()) || subnet.Bits() < within.Bits():
		return fmt.Errorf("range %v %w: %v", subnet, ErrOutOfRange, within)
	}
	return nil
}

// Prefixes returns the range and the default subnet. If the range is derived from
// [BlockConfig.IPv4], both are zero until that allocator has a ring, and they change if its ring is
// replaced because two clusters that were founded separately have met.
func (a *BlockAllocator) Prefixes() (all, defaultSubnet netip.Prefix) {
	all = a.cfg.Range
	if !all.IsValid() {
		v4 := a.cfg.IPv4
		v4.mu.Lock()
		defer v4.mu.Unlock()
		if !v4.core.hasRing() {
			return all, all
		}
		all = block.UniqueLocal(v4.core.prefix, v4.core.ring.Seeds)
	}
	return all, cmp.Or(a.cfg.DefaultSubnet, netip.PrefixFrom(all.Addr(), block.SubnetBits))
}

// Prime blocks until the range is known. It starts the bootstrap of the IPv4 ring if necessary.
func (a *BlockAllocator) Prime(ctx context.Context) error {
	if a.cfg.Range.IsValid() {
		return nil
	}
	return a.cfg.IPv4.Prime(ctx)
}

// Allocate assigns an address in subnet to owner and returns it with the subnet's prefix length. A
// zero subnet selects the default subnet. If the owner already has an address in the subnet,
// Allocate returns that address. It waits only for [BlockAllocator.Prime], and fails with
// [ErrExhausted] if this peer's block is full.
func (a *BlockAllocator) Allocate(ctx context.Context, owner string, subnet netip.Prefix) (netip.Prefix, error) {
	return a.AllocatePreferred(ctx, owner, subnet, Preference{})
}

// AllocatePreferred is like [BlockAllocator.Allocate], but chooses a new address according to a preference.
func (a *BlockAllocator) AllocatePreferred(ctx context.Context, owner string, subnet netip.Prefix, preference Preference) (netip.Prefix, error) {
	if err := a.Prime(ctx); err != nil {
		return netip.Prefix{}, err
	}
	all, standard := a.Prefixes()
	subnet = cmp.Or(subnet, standard)
	if err := cmp.Or(checkOwner(owner), checkBlockSubnet(subnet, all)); err != nil {
		return netip.Prefix{}, fmt.Errorf("ipam: %w", err)
	}

	var result netip.Prefix
	err := a.change(owner, netip.Addr{}, func() (Change, error) {
		for _, p := range a.allocated.of(owner) {
			if name := block.Owner(p.Addr()); subnet.Contains(p.Addr()) && (name == a.self || name == 0) {
				result = netip.PrefixFrom(p.Addr(), subnet.Bits())
				return Change{}, nil
			}
		}

		ip, ok := a.choose(subnet, preference)
		if !ok {
			return Change{}, fmt.Errorf("ipam: allocate in %v for %s: %w", subnet, owner, ErrExhausted)
		}
		result = netip.PrefixFrom(ip, subnet.Bits())
		return Change{Put: []Holding{holding(owner, result)}}, nil
	})
	if err != nil {
		return netip.Prefix{}, err
	}
	return result, nil
}

// Claim records that owner uses a specific address, which may lie outside the range. It succeeds if
// owner already has the address. It fails with [ErrConflict] if another owner has the address, if
// another peer has announced it, or if it lies in the block of another member of the mesh.
//
// Claim does not wait for other peers. If two peers claim an address at the same moment or in
// different partitions, both succeed, and both report the duplicate as soon as they are connected.
func (a *BlockAllocator) Claim(_ context.Context, owner string, p netip.Prefix) error {
	addr := p.Addr()
	if !p.IsValid() || !block.Is6(addr) || !addr.IsGlobalUnicast() {
		return fmt.Errorf("ipam: %w %v: want a unicast IPv6 address with a prefix length", ErrInvalidSubnet, p)
	}
	if err := checkOwner(owner); err != nil {
		return fmt.Errorf("ipam: %w", err)
	}

	h := holding(owner, p)
	return a.change(h.Owner, addr, func() (Change, error) {
		if holder, taken := a.allocated.owner(addr); taken && holder != owner && owner != Anonymous {
			return Change{}, conflictWithOwner(p, "is already owned by", holder)
		} else if taken {
			return Change{}, nil
		}
		if other := a.otherUser(addr); other != 0 {
			return Change{}, conflictWithPeer(p, other.String())
		}
		return Change{Put: []Holding{h}}, nil
	})
}

// Verify frees and returns any of the owner's addresses that must not be used again, because
// another peer owns them too or because they were allocated from an earlier range. Call it before
// you reuse a stored address.
func (a *BlockAllocator) Verify(ctx context.Context, owner string) (lost []netip.Prefix, err error) {
	a.mu.Lock()
	none := len(a.allocated.of(owner)) == 0
	a.mu.Unlock()
	if none {
		return nil, nil
	}
	if err := a.Prime(ctx); err != nil {
		return nil, err
	}
	all, _ := a.Prefixes()
	return a.free(owner, func(addr netip.Addr) bool { return a.outdated(addr, all) || a.otherUser(addr) != 0 })
}

// outdated reports whether an address was allocated from another range than the current one.
func (a *BlockAllocator) outdated(addr netip.Addr, all netip.Prefix) bool {
	return all.IsValid() && block.Owner(addr) == a.self && !all.Contains(addr)
}

// Free releases one of the owner's addresses. It fails with [ErrNotOwned] if the address does not
// belong to owner.
func (a *BlockAllocator) Free(_ context.Context, owner string, ip netip.Addr) error {
	freed, err := a.free(owner, func(addr netip.Addr) bool { return addr == ip })
	if err == nil && len(freed) == 0 {
		return fmt.Errorf("ipam: free: %w: address %v not found for %s", ErrNotOwned, ip, owner)
	}
	return err
}

// FreeAll releases all of the owner's addresses. It fails with [ErrNotOwned] if the owner has no
// addresses.
func (a *BlockAllocator) FreeAll(_ context.Context, owner string) error {
	freed, err := a.free(owner, func(netip.Addr) bool { return true })
	if err == nil && len(freed) == 0 {
		return fmt.Errorf("ipam: free all: %w: no addresses for %s", ErrNotOwned, owner)
	}
	return err
}

func (a *BlockAllocator) free(owner string, match func(netip.Addr) bool) (freed []netip.Prefix, err error) {
	err = a.change(owner, netip.Addr{}, func() (c Change, _ error) {
		for _, p := range a.allocated.of(owner) {
			if match(p.Addr()) {
				freed = append(freed, p)
				c.Delete = append(c.Delete, p.Addr())
			}
		}
		return c, nil
	})
	if err != nil {
		return nil, err
	}
	return freed, nil
}

// Lookup returns the owner's addresses in subnet, oldest first. A zero subnet selects the default subnet.
func (a *BlockAllocator) Lookup(owner string, subnet netip.Prefix) []netip.Prefix {
	if !subnet.IsValid() {
		_, subnet = a.Prefixes()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(a.allocated.of(owner)), func(p netip.Prefix) bool { return !subnet.Contains(p.Addr()) })
}

// Owners returns all owners and their addresses, sorted by owner name.
func (a *BlockAllocator) Owners() (list []Owned) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, owner := range slices.Sorted(maps.Keys(a.allocated.addrs)) {
		list = append(list, Owned{owner, slices.Clone(a.allocated.of(owner))})
	}
	return list
}

// Holdings returns the allocations in an IPv6 subnet, sorted by address. Unlike [BlockAllocator.Owners],
// it does not visit the allocations in other subnets.
func (a *BlockAllocator) Holdings(subnet netip.Prefix) []Holding {
	if !subnet.IsValid() || !block.Is6(subnet.Addr()) {
		return nil
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	return a.holdingsIn(rangeOf6(subnet))
}

// endOfUnicast6 is the first multicast address, above which nothing is allocated.
var endOfUnicast6 = addr.FromNetip(netip.MustParseAddr("ff00::"))

// rangeOf6 is like [addr.FromPrefix] for IPv6, but also works for a prefix that includes the highest address.
func rangeOf6(p netip.Prefix) addr.Range {
	r := addr.FromPrefix(p)
	if r.Empty() {
		r.End = endOfUnicast6
	}
	return r
}

// holdingsIn returns the allocations in a range, sorted by address. The caller must hold a.mu.
func (a *BlockAllocator) holdingsIn(r addr.Range) (list []Holding) {
	for run := range a.taken.Within(r) {
		for ip := run.Start; run.Contains(ip); ip = ip.Next() {
			if h, ok := a.allocated.find(ip.Netip(false)); ok { // a reserved address is not allocated yet
				list = append(list, h)
			}
		}
	}
	return list
}

// BlockOwner returns the peer in whose block an IPv6 address lies; see [BlockAllocator]. It returns
// zero for an IPv4 address. For an address that was passed to Claim, the result may name no real peer.
func BlockOwner(addr netip.Addr) peer.Name { return block.Owner(addr) }

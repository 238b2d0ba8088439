package ipam

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Channel is the gossip channel used by IPv4 allocators, including Weave Net 2.8's.
const Channel = "IPallocation"

// Channel6 is the gossip channel used by IPv6 allocators. Weave Net 2.8 does not support IPv6.
const Channel6 = "IPallocation6"

// DefaultReclaimAfter is the default for [Config.ReclaimAfter]. It outlasts an overnight outage. A
// peer reports that it is cut off after half of this time, which leaves the operator the other half
// to repair the partition.
const DefaultReclaimAfter = 24 * time.Hour

// minReclaim is the smallest positive Config.ReclaimAfter.
const minReclaim = time.Minute

const (
	// tick is the interval of the periodic work, which includes retrying the waiting calls.
	tick = 5 * time.Second
	// confirmTimeout is how long we wait for a peer to confirm a stored ring before we use it
	// anyway. Other peers may have taken over our ranges while we were down.
	confirmTimeout = 5 * time.Second
	// sendTimeout limits the total time that one outbox may wait for room in the bus's queues. Once
	// it is used up, each further message still gets leastWait. All messages of an outbox are
	// therefore tried within collectFor.
	sendTimeout = time.Second
	leastWait   = time.Millisecond
	// Addresses are scarce if fewer are free than scarceLeast plus 1/scarceShare of the universe.
	scarceLeast, scarceShare = 16, 64
	// maxWaiting limits the number of waiting calls. Further calls fail with ErrBusy.
	maxWaiting = 1 << 16
	// maxOwner is the maximum length of an owner's name, in bytes.
	maxOwner = 1024
	// A subnet has a prefix of at least minBits bits, and at least minHostBits host bits (four
	// addresses).
	minBits, minHostBits = 1, 2
)

// Config configures an allocator.
type Config struct {
	// Bus carries the allocator's gossip and tracks the peers. Unless it implements [gossip.SizedBus],
	// as mesh.Router does, Bootstrap or Targets is required. A type that wraps a mesh.Router can forward
	// the ExpectedPeers method instead.
	//
	// If Bus is nil, the allocator has the whole universe to itself. New then refuses the settings of
	// a cluster, and a store in which other peers own ranges.
	Bus gossip.Bus
	// Channel is the gossip channel that New joins. Empty means [Channel], or [Channel6] for IPv6.
	// To run several pools on one bus, give each pool its own channel and its own Store, and use the
	// same channel name on every peer. Weave Net peers take part only in the default IPv4 pool.
	Channel string
	// Universe is the prefix that the peers divide among themselves. It is required and must be the
	// same on every peer. It must contain at least 4 addresses, have no host bits set, and exclude
	// the highest address of its family.
	//
	// While a known peer uses a different universe that overlaps this one, the allocator creates no
	// ring, and [Status.NotGiving] names both. To change the universe, restart all peers with the new
	// prefix. Their allocations inside it stay in use, and the others are set aside; see [New].
	Universe netip.Prefix
	// DefaultSubnet is the subnet used by calls that do not specify a subnet. It must overlap the
	// universe. Zero means the whole universe.
	DefaultSubnet netip.Prefix
	// Bootstrap selects how the peers create the initial ring. Zero means Consensus(0), which
	// requires that Targets or the Bus says how many peers to expect. For a cluster of one host, use
	// Consensus(1).
	Bootstrap Bootstrap
	// Targets returns the number of other peers that the local peer is configured to connect to.
	// Consensus(0) waits for a majority of those peers and the local peer. With [Seed], a positive
	// number makes a peer that has no stored ring, and is not the only seed, wait up to ten seconds
	// for another peer's ring before it allocates. Targets is called with locks held, so it must
	// return quickly and must not call the allocator.
	//
	// If Targets is nil, the number comes from the Bus if it implements [gossip.SizedBus].
	Targets func() int
	// Store persists the ring and the allocations. It is required with a Bus. Use [NoStore] or a
	// [MemStore] only if no address stays in use after the program has exited. Without a Bus, nil means
	// NoStore. The caller closes the store after Run has returned.
	Store Store
	// Adopt lists addresses that are already in use on this host. They are claimed before the first
	// allocation. Addresses of the other IP family are ignored.
	Adopt []Holding
	// Replaceable reports whether an owner's addresses matter only to the workloads of this peer, like
	// the host's own address. A peer that has created a ring alone, and has no other addresses, gives
	// that ring up for any ring that is in use. The owner then learns from [Allocator.WaitLost] whether it
	// needs another address. Replaceable is called with locks held, so it must return quickly and must
	// not call the allocator. Nil means that no address is replaceable.
	Replaceable func(owner string) bool
	// Kept says that workloads on this peer or on other peers must keep their addresses however long
	// the cluster is switched off, as virtual machines do. By default, a peer that starts without
	// allocations, or after more than ReclaimAfter, may be all that is left of its cluster, so its
	// stored ring yields even to the ring of a single working host. With Kept, the stored ring ranks
	// as it does after a short restart.
	Kept bool
	// ReclaimAfter is how long a peer must be unreachable before other peers reclaim its ranges.
	// The minimum is one minute. Zero means [DefaultReclaimAfter]. A negative value disables
	// reclaiming on every peer that knows the local peer.
	//
	// Use the same value on all peers, and make it longer than any partition during which both
	// sides keep running. If range owners or reachable peers have different values, the longest
	// applies. Nothing is reclaimed while any of these peers lacks support for reclaiming.
	ReclaimAfter time.Duration
	// ReuseAfter is how long the allocator avoids an address after its owner has freed it, so that
	// packets, DNS records and firewall rules for the previous owner do not reach the next owner. Zero
	// means that a freed address may be allocated again at once. Use the same value on all peers.
	//
	// The delay never makes an allocation fail. The addresses are treated like those in [Preference.Avoid]:
	// if this peer has no other free address in the subnet, and no responsive peer has plenty, it allocates
	// the address that was freed first. Likewise, it gives such addresses to another peer only if it has
	// nothing else to give, or when it leaves the cluster. That peer does not know of the delay.
	// [Preference.Want] and [Allocator.Claim] get a freed address at any time.
	//
	// The allocator stores the 4,096 most recently freed addresses, and their delay begins again after a
	// restart. To reserve an address unconditionally, keep it allocated and free it later.
	ReuseAfter time.Duration
	// NoSpares keeps this peer from asking for addresses before it needs them. Set it in a program
	// that needs only a few addresses or exits soon. By default, a peer takes over a part of any
	// subnet whose free addresses would otherwise be lost with a single host; see
	// [Allocator.Spread]. A peer with NoSpares also votes on reclaims only to fill a vacancy, so set it
	// in a program that has a [MemStore].
	NoSpares bool
	// Now returns the current time. Nil means time.Now.
	Now func() time.Time
	// Rand chooses which peer to ask for space. It is used only under the allocator's lock. Nil
	// means a randomly seeded source.
	Rand *rand.Rand
	// Log receives messages for the operator. Nil discards them.
	Log *slog.Logger
}

// Bootstrap selects how a cluster creates its initial ring. The zero value is Consensus(0).
type Bootstrap struct {
	mode  bootstrapMode
	size  int
	seeds []peer.Name
}

type bootstrapMode uint8

const (
	byConsensus bootstrapMode = iota
	bySeed
	byObserving
	byCall // to Allocator.Found
)

// Consensus returns a Bootstrap in which the peers vote on the initial ring when the first address
// is needed. The argument n is the initial size of the cluster, and more than half of that number
// must vote. If more than n peers take part before the ring exists, two groups may each reach the
// quorum and create conflicting rings, so give additional peers [Observer] instead.
//
// If n is less than 1, all reachable peers must vote, and at least a majority of the local peer and
// its [Config.Targets]. Some reachable peers may run no allocator, so after 40 seconds that
// majority alone is enough. If the number of targets is 0, a peer that is alone
// therefore creates the ring immediately. Until it meets another peer, it then allocates from the inside
// of a large subnet, because it may yet join a cluster that uses the first addresses.
func Consensus(n int) Bootstrap { return Bootstrap{mode: byConsensus, size: max(n, 0)} }

// Seed returns a Bootstrap that divides the universe among the named peers without a vote. Every
// peer in the cluster must be given the same list, and the list must never change. With no names,
// Seed is equivalent to Consensus(0).
func Seed(names ...peer.Name) Bootstrap {
	if len(names) == 0 {
		return Consensus(0)
	}
	return Bootstrap{mode: bySeed, seeds: slices.Clone(names)}
}

// Observer returns a Bootstrap in which the local peer neither votes nor creates a ring, but waits
// to receive the ring from other peers. It also has no vote on reclaims, unless it fills a vacancy
// among three voters. Use it for hosts that may disappear in large numbers at once.
func Observer() Bootstrap { return Bootstrap{mode: byObserving} }

// Manual returns a Bootstrap for clusters in which something else chooses the first peer, such as a
// lock in a database. The peers do not vote on the initial ring. They wait until the program calls
// [Allocator.Found] on one of them. Unlike an [Observer], each peer can vote on reclaims.
func Manual() Bootstrap { return Bootstrap{mode: byCall, size: 1} }

// String returns "consensus", "consensus=3", "seed=...", "observer" or "manual".
func (b Bootstrap) String() string {
	switch {
	case b.mode == bySeed:
		return fmt.Sprintf("seed=%v", b.seeds)
	case b.mode == byObserving:
		return "observer"
	case b.mode == byCall:
		return "manual"
	case b.size > 0:
		return fmt.Sprintf("consensus=%d", b.size)
	}
	return "consensus"
}

// isZero reports whether b is the zero Bootstrap.
func (b Bootstrap) isZero() bool { return b.mode == byConsensus && b.size == 0 }

// withDefaults validates c and fills in the defaults. It leaves Targets nil if the bus does not
// know the size of the cluster either.
func (c Config) withDefaults() (Config, error) {
	if c.Bus == nil {
		if err := c.checkWithoutBus(); err != nil {
			return c, err
		}
	}
	if !c.Universe.IsValid() {
		return c, fmt.Errorf("ipam: Config.Universe is required: %w", ErrInvalidSubnet)
	}
	if err := checkSubnet(c.Universe); err != nil {
		return c, fmt.Errorf("ipam: universe: %w", err)
	}
	if r := addr.FromPrefix(c.Universe); r.Empty() || r.End == addr.From64(1<<32) {
		return c, fmt.Errorf("ipam: universe: %w %v: must not contain the highest address of its IP family", ErrInvalidSubnet, c.Universe)
	}
	if !c.DefaultSubnet.IsValid() {
		c.DefaultSubnet = c.Universe
	}
	if err := checkSubnet(c.DefaultSubnet); err != nil {
		return c, fmt.Errorf("ipam: default subnet: %w", err)
	}
	if !c.DefaultSubnet.Overlaps(c.Universe) {
		return c, fmt.Errorf("ipam: default subnet %v is %w: %v", c.DefaultSubnet, ErrOutOfRange, c.Universe)
	}
	for _, n := range c.Bootstrap.seeds {
		if !n.IsValid() {
			return c, fmt.Errorf("ipam: seed: %w", peer.ErrInvalidName)
		}
	}
	switch {
	case c.ReclaimAfter == 0:
		c.ReclaimAfter = DefaultReclaimAfter
	case c.ReclaimAfter < 0:
		c.ReclaimAfter = 0
	case c.ReclaimAfter < minReclaim:
		return c, fmt.Errorf("ipam: reclaim after %v: less than %v", c.ReclaimAfter, minReclaim)
	}
	if c.ReuseAfter < 0 {
		return c, errors.New("ipam: Config.ReuseAfter is negative; use zero for no delay")
	}

	if c.Bus != nil {
		if err := c.checkWithBus(); err != nil {
			return c, err
		}
	}
	if sized, ok := c.Bus.(gossip.SizedBus); ok && c.Targets == nil {
		c.Targets = func() int { return sized.ExpectedPeers() - 1 }
	}
	if c.Store == NoStore() {
		c.Store = nil
	}

	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Rand == nil {
		c.Rand = rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c, nil
}

// checkWithBus refuses the settings with which a cluster would allocate an address twice.
func (c Config) checkWithBus() error {
	// A peer that has not joined its cluster yet could not tell itself from a cluster of one.
	sized, ok := c.Bus.(gossip.SizedBus)
	busKnowsSize := ok && sized.ExpectedPeers() > 0
	if c.Bootstrap.isZero() && c.Targets == nil && !busKnowsSize {
		return errors.New("ipam: cluster size unknown; set Config.Bootstrap or Config.Targets, or implement gossip.SizedBus")
	}

	if c.Store == nil {
		return errors.New("ipam: Config.Store is required with a bus; " + storeRemedy)
	}
	return nil
}

// storeRemedy ends the error for a missing store.
const storeRemedy = "use OpenStore, or a MemStore if no address stays in use after the program has exited"

// lowest6 returns ::/96. As an addr.Addr, these addresses cannot be told from IPv4 addresses. RFC
// 4291 has deprecated them.
func lowest6() netip.Prefix { return netip.PrefixFrom(netip.IPv6Unspecified(), 96) }

// checkSubnet validates a subnet. The order of the checks and the error texts match Weave Net 2.8.
func checkSubnet(p netip.Prefix) error {
	switch {
	case !p.IsValid():
		return fmt.Errorf("%w: %v", ErrInvalidSubnet, p)
	case p.Addr().Is4In6() || p.Addr().Is6() && lowest6().Overlaps(p):
		return fmt.Errorf("%w - IPv4-mapped IPv6 address: %v", ErrInvalidSubnet, p)
	case p.Bits() < minBits || p.Bits() > p.Addr().BitLen()-minHostBits:
		return fmt.Errorf("%w - smaller than minimum size 4: %v", ErrInvalidSubnet, p)
	case p.Masked() != p:
		return fmt.Errorf("%w - bits after network prefix are not all zero: %v", ErrInvalidSubnet, p)
	}
	return nil
}

package ipam

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/block"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// blockChannel carries the notices of block allocators; see docs/protocol/ipv6.md.
	blockChannel = "IPblocks6"
	// rangeInterval is how often a derived range is checked for a change.
	rangeInterval = time.Second
)

// Run exchanges announcements with the other peers until ctx is done, and then returns nil. It may
// be called only once.
func (a *BlockAllocator) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		for e := range a.notices.Watch(ctx) {
			if n, ok := block.ParseNotice(e.Key); ok && n.Peer != a.self {
				a.heard.update(n, !e.Deleted)
			}
		}
	})
	done := make(chan error, 1)
	go func() { done <- a.notices.Run(ctx) }()
	tick := time.NewTicker(rangeInterval)
	defer tick.Stop()
	var announced netip.Prefix
	for {
		if all, _ := a.Prefixes(); all != announced {
			if announced.IsValid() {
				a.notify(block.Notice{Peer: a.self, Prefix: announced}, false)
			}
			if announced = all; all.IsValid() {
				a.notify(block.Notice{Peer: a.self, Prefix: all}, true)
			}
		}
		select {
		case <-tick.C:
		case err := <-done:
			return err
		}
	}
}

// announce tells the other peers whether this peer uses an address, unless it is in its own block.
func (a *BlockAllocator) announce(addr netip.Addr, used bool) {
	if block.Owner(addr) != a.self {
		a.notify(block.Notice{Peer: a.self, Prefix: netip.PrefixFrom(addr, addr.BitLen())}, used)
	}
}

// notify publishes or withdraws a notice. The map fails only after Run has returned, and the other
// peers then drop all notices of this peer anyway.
func (a *BlockAllocator) notify(n block.Notice, on bool) {
	if on {
		_ = a.notices.Set(n.String(), nil, gossip.WhileMember())
	} else {
		_ = a.notices.Delete(n.String())
	}
}

// isRangeNotice selects the notice that each peer publishes when it starts. The notice of a single address is
// urgent, because it keeps other peers from choosing that address.
func isRangeNotice(c gossip.MapWrite) bool {
	n, ok := block.ParseNotice(c.Key)
	return ok && !n.Prefix.IsSingleIP()
}

// announcements is an index of the notices of the other peers. The zero value is empty.
type announcements struct {
	mu     sync.Mutex
	ranges map[peer.Name]netip.Prefix
	users  map[netip.Addr][]peer.Name
}

// update adds or removes a notice.
func (h *announcements) update(n block.Notice, exists bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ranges == nil {
		h.ranges, h.users = map[peer.Name]netip.Prefix{}, map[netip.Addr][]peer.Name{}
	}
	switch ip := n.Prefix.Addr(); {
	case n.Prefix.IsSingleIP():
		if h.users[ip] = slices.DeleteFunc(h.users[ip], func(p peer.Name) bool { return p == n.Peer }); exists {
			h.users[ip] = append(h.users[ip], n.Peer)
		} else if len(h.users[ip]) == 0 {
			delete(h.users, ip)
		}
	case exists:
		h.ranges[n.Peer] = n.Prefix
	case h.ranges[n.Peer] == n.Prefix: // the peer's new range may have arrived first
		delete(h.ranges, n.Peer)
	}
}

// otherUser returns another peer that uses an address or may allocate it, or zero.
func (a *BlockAllocator) otherUser(addr netip.Addr) peer.Name {
	h := &a.heard
	h.mu.Lock()
	defer h.mu.Unlock()
	if name := block.Owner(addr); h.ranges[name].Contains(addr) {
		return name
	}
	return cmp.Or(h.users[addr]...)
}

// BlockStatus is a snapshot of a [BlockAllocator].
type BlockStatus struct {
	// Range and DefaultSubnet are the result of [BlockAllocator.Prefixes].
	Range         netip.Prefix `json:"range,omitzero"`
	DefaultSubnet netip.Prefix `json:"default_subnet,omitzero"`
	// Block is the part of the default subnet from which this peer allocates.
	Block netip.Prefix `json:"block,omitzero"`
	// Active is the number of addresses that are allocated on this peer.
	Active int `json:"active"`
	// Peers holds the range of every other member that runs a BlockAllocator. A range that differs
	// from Range is a fault: the addresses of the two peers cannot reach each other directly.
	Peers map[peer.Name]netip.Prefix `json:"peers,omitempty"`
	// Duplicates lists local addresses that another peer uses too, or that lie in its block.
	Duplicates []BlockDuplicate `json:"duplicates,omitempty"`
	// Outdated lists local addresses that were allocated from an earlier range.
	Outdated []Holding `json:"outdated,omitempty"`
}

// BlockDuplicate is a local address that belongs to another peer as well.
type BlockDuplicate struct {
	Holding
	Peer peer.Name `json:"peer"`
}

// Status returns a snapshot of the allocator.
func (a *BlockAllocator) Status() BlockStatus {
	s := BlockStatus{Peers: map[peer.Name]netip.Prefix{}}
	a.heard.mu.Lock()
	maps.Copy(s.Peers, a.heard.ranges)
	announced := slices.Collect(maps.Keys(a.heard.users))
	a.heard.mu.Unlock()

	if s.Range, s.DefaultSubnet = a.Prefixes(); s.Range.IsValid() {
		s.Block = block.Of(s.DefaultSubnet, a.self)
	}

	a.mu.Lock()
	s.Active = len(a.allocated.owners)
	unusual := a.unusualHoldings(s.Range, announced)
	a.mu.Unlock()

	for _, h := range unusual {
		if other := a.otherUser(h.Addr.Addr()); other != 0 {
			s.Duplicates = append(s.Duplicates, BlockDuplicate{h, other})
		}
		if a.outdated(h.Addr.Addr(), s.Range) {
			s.Outdated = append(s.Outdated, h)
		}
	}
	return s
}

// unusualHoldings returns the allocations that may be duplicate or outdated, sorted by owner. An address
// in this peer's block of the current range is neither, unless another peer has announced it. The caller
// must hold a.mu.
func (a *BlockAllocator) unusualHoldings(current netip.Prefix, announced []netip.Addr) (list []Holding) {
	for _, ip := range slices.AppendSeq(announced, maps.Keys(a.foreign)) {
		if h, ok := a.allocated.find(ip); ok {
			list = append(list, h)
		}
	}

	if current.IsValid() {
		inside := rangeOf6(current)
		list = append(list, a.holdingsIn(addr.Range{End: inside.Start})...)
		list = append(list, a.holdingsIn(addr.Range{Start: inside.End, End: endOfUnicast6})...)
	}

	slices.SortFunc(list, func(x, y Holding) int { return cmp.Or(cmp.Compare(x.Owner, y.Owner), x.Addr.Compare(y.Addr)) })
	return slices.Compact(list)
}

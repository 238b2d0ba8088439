package ipam

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/block"
)

// This file commits the changes of a [BlockAllocator].
//
// A change takes effect only after its commit, so readers see nothing that a crash could undo. Until then, the
// change reserves its owner and its addresses. No change can thus depend on an uncommitted change, and a failed
// commit affects no later batch.

// change calls decide with a.mu held, and waits until the resulting change is stored and applied. decide may read the
// allocations of owner, the owner of ip, which may be zero, and the set of taken addresses.
func (a *BlockAllocator) change(owner string, ip netip.Addr, decide func() (Change, error)) error {
	a.mu.Lock()
	for b := a.reservedBy(owner, ip); b != nil; b = a.reservedBy(owner, ip) {
		a.mu.Unlock()
		<-b.done
		a.mu.Lock()
	}

	c, err := decide()
	if err != nil || countAddrs(c) == 0 {
		a.mu.Unlock()
		return err
	}

	b, previous := a.group.next, a.group.committing
	isFirst := countAddrs(a.staged) == 0
	a.stage(c)
	a.mu.Unlock()

	// The first caller of each batch commits it, because the allocator also works without Run.
	if isFirst {
		if previous != nil {
			<-previous.done
		}
		a.flush()
	}

	<-b.done
	return b.err
}

func countAddrs(c Change) int { return len(c.Put) + len(c.Delete) }

// reservedBy returns the batch that will change an owner or an address, or nil. The caller must hold a.mu.
func (a *BlockAllocator) reservedBy(owner string, ip netip.Addr) *batch {
	if b := a.reservedOwners[owner]; b != nil {
		return b
	}
	return a.reservedAddrs[ip]
}

// stage adds a change to the next batch. The caller must hold a.mu.
func (a *BlockAllocator) stage(c Change) {
	a.staged.Put = append(a.staged.Put, c.Put...)
	a.staged.Delete = append(a.staged.Delete, c.Delete...)

	for _, h := range c.Put {
		a.reservedOwners[h.Owner] = a.group.next
		a.reservedAddrs[h.Addr.Addr()] = a.group.next
		a.taken.Add(rangeOfOne(h.Addr.Addr()))
	}
	for _, ip := range c.Delete {
		owner, _ := a.allocated.owner(ip)
		a.reservedOwners[owner] = a.group.next
		a.reservedAddrs[ip] = a.group.next
	}
}

// flush commits the next batch. Readers go on meanwhile, because the requests of other peers depend on them.
func (a *BlockAllocator) flush() {
	isDurable := a.cfg.Store != NoStore()
	if isDurable {
		gather(func() int {
			a.mu.Lock()
			defer a.mu.Unlock()
			return countAddrs(a.staged)
		})
	}

	a.mu.Lock()
	c := a.staged
	a.staged = Change{}
	a.group.begin()

	// If the commit fails, the addresses in c.Delete stay allocated, and their entries do no harm.
	now := time.Since(a.started)
	a.delay.expire(now)
	a.delay.add(now, c.Delete...)

	var delayed []netip.Addr
	if isDurable {
		delayed = a.delay.addrs()
	}
	a.mu.Unlock()

	err := a.extras.commit(a.cfg.Store, c, delayed)
	if err != nil {
		err = fmt.Errorf("ipam: %w: %w", ErrStore, err)
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.unstage(c)
	if err == nil {
		a.apply(c)
	}
	a.group.end(err)
}

// unstage ends the reservations of a change. The caller must hold a.mu.
func (a *BlockAllocator) unstage(c Change) {
	for _, h := range c.Put {
		delete(a.reservedOwners, h.Owner)
		delete(a.reservedAddrs, h.Addr.Addr())
		a.taken.Remove(rangeOfOne(h.Addr.Addr()))
	}
	for _, ip := range c.Delete {
		owner, _ := a.allocated.owner(ip)
		delete(a.reservedOwners, owner)
		delete(a.reservedAddrs, ip)
	}
}

// apply makes a stored change take effect. The caller must hold a.mu.
func (a *BlockAllocator) apply(c Change) {
	for _, ip := range c.Delete {
		owner, _ := a.allocated.owner(ip)
		a.allocated.remove(owner, ip)
		a.taken.Remove(rangeOfOne(ip))
		delete(a.foreign, ip)
		a.announce(ip, false)
	}
	for _, h := range c.Put {
		a.allocated.put(h.Owner, h.Addr)
		a.taken.Add(rangeOfOne(h.Addr.Addr()))
		if block.Owner(h.Addr.Addr()) != a.self {
			a.foreign[h.Addr.Addr()] = true
		}
		a.announce(h.Addr.Addr(), true)
	}
}

func rangeOfOne(ip netip.Addr) addr.Range { return addr.Single(addr.FromNetip(ip)) }

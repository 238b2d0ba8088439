package network

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// catalog is this peer's replica of the named networks. It records the holds that this peer has granted,
// and tells the allocator what to avoid.
type catalog struct {
	cluster  *cluster
	store    *store
	stale    *staleFlag
	ipam     *ipam.Allocator
	ipam6    *ipam.BlockAllocator // may be nil
	inUse    func(Network) string // Config.InUse
	onChange func()               // Config.OnNetworks

	table atomic.Pointer[networkTable] // replaced only while mu is held

	mu       sync.Mutex
	holds    map[string]hold    // by network ID
	reserved map[netip.Addr]int // the virtual addresses, with the number of their uses
	external []netip.Prefix     // see Registry.Reserve
	changed  chan struct{}      // closed and replaced when a hold may have ended
}

// applied returns the table, but waits for a change in progress, so that Config.OnNetworks reports a
// network before the services and routes do.
func (c *catalog) applied() *networkTable {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.table.Load()
}

// lookup returns the network with a normalized name or an ID. It waits while the network has a hold.
func (c *catalog) lookup(ctx context.Context, name string) (Network, error) {
	if err := c.cluster.waitSync(ctx); err != nil {
		return Network{}, fmt.Errorf("network %s: %w", name, err)
	}
	for {
		c.mu.Lock()
		pending, changed := false, c.changed
		for _, h := range c.holds {
			pending = pending || h.Network.Name == name || h.Network.ID == name
		}
		c.mu.Unlock()
		if !pending {
			return c.table.Load().usable(name)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return Network{}, fmt.Errorf("network %s is being created or removed: %w", name, ctx.Err())
		}
	}
}

// learn merges news into the state. They take effect before they are stored.
func (c *catalog) learn(n news) {
	// A network with members here must not lose to a new duplicate, not even for a moment.
	used := c.newlyUsed(c.table.Load().challengedBy(n.created))
	n.created = append(n.created, used...)

	c.merge(n)
	for _, e := range used {
		c.republish(e.ID)
	}
}

// merge is like learn for news that cannot begin a conflict.
func (c *catalog) merge(n news) {
	c.mu.Lock()
	defer c.mu.Unlock()

	var changed bool
	c.store.update(func(s *state) bool {
		changed = s.merge(n)
		return changed
	})
	if changed {
		c.store.saveSoon()
		c.rebuild()
	}
}

// rebuild derives the table from the state. The caller holds mu.
func (c *catalog) rebuild() {
	var entries []entry
	c.store.view(func(s *state) { entries = s.entries() })

	old, table := c.table.Load(), newNetworkTable(entries)
	c.apply(table)

	same := slices.Equal(table.list, old.list) && maps.Equal(table.displaced, old.displaced)
	if c.onChange != nil && !same {
		c.onChange()
	}
}

// confirm ends the doubt about a network that a user has asked for.
func (c *catalog) confirm(id string) {
	if e := c.entryOf(id); e.Doubt == doubted {
		e.Doubt = confirmed
		c.merge(news{created: []entry{e}})
		c.republish(id)
	}
}

// knows reports whether a network exists, or whether this peer has granted a hold for it.
func (c *catalog) knows(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, exists := c.table.Load().withID(id)
	_, held := c.holds[id]
	return exists || held
}

// entryOf returns the entry of a network, which is zero if the network does not exist.
func (c *catalog) entryOf(id string) (e entry) {
	c.store.view(func(s *state) { e = s.Networks[id] })
	return e
}

// republish writes a network to the map if the network exists, and reports whether it does. The lock keeps
// the write from following the removal of the network.
func (c *catalog) republish(id string) (exists bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entryOf(id)
	if e.ID != "" {
		c.cluster.announce(e)
	}
	return e.ID != ""
}

// apply makes a change of the networks take effect. The caller holds mu.
func (c *catalog) apply(table *networkTable) {
	maps.DeleteFunc(c.holds, func(_ string, h hold) bool { return c.settled(h, table) })
	c.exclude(table)
	c.ipam.Spread(table.subnets())
	c.table.Store(table)
	c.stale.set() // services and routes name their network
	c.notify()
}

// notify wakes the callers that wait for c.changed. The caller holds mu.
func (c *catalog) notify() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// reserve adds delta to the number of uses of some virtual addresses. The allocator avoids an address
// while that number is positive.
func (c *catalog) reserve(virtual []netip.Addr, delta int) {
	if len(virtual) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, addr := range virtual {
		c.reserved[addr] += delta
		if c.reserved[addr] == 0 {
			delete(c.reserved, addr)
		}
	}
	c.exclude(c.table.Load())
}

// reserveExternal implements [Registry.Reserve].
func (c *catalog) reserveExternal(addrs []netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.external = nil
	for _, addr := range addrs {
		c.external = append(c.external, netip.PrefixFrom(addr, addr.BitLen()))
	}
	c.exclude(c.table.Load())
}

// isExternal reports whether an address was passed to [Registry.Reserve].
func (c *catalog) isExternal(addr netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.external, netip.PrefixFrom(addr, addr.BitLen()))
}

// exclude keeps the allocator away from networks and virtual addresses. The holder of a virtual address
// has allocated it, but that protects it only until the holder leaves. The caller holds mu.
func (c *catalog) exclude(table *networkTable) {
	excluded := slices.Concat(table.subnets(), c.external)
	for addr := range c.reserved {
		excluded = append(excluded, netip.PrefixFrom(addr, addr.BitLen()))
	}
	for _, h := range c.holds {
		excluded = append(excluded, h.Network.Subnet)
	}
	c.ipam.Exclude(excluded)
}

// settled reports whether the change for which a hold was granted has arrived.
func (c *catalog) settled(h hold, table *networkTable) bool {
	_, exists := table.byID[h.Network.ID]
	return c.store.isRemoved(h.Network.ID) || exists && !h.Remove
}

func (c *catalog) addHold(h hold) holdResponse {
	c.mu.Lock()
	defer c.mu.Unlock()
	table := c.table.Load()
	if !h.Remove {
		for _, n := range table.list {
			if n.clashes(h.Network) {
				return holdResponse{Clash: new(c.entryOf(n.ID))}
			}
		}
		for _, other := range c.holds {
			if other.Network.clashes(h.Network) {
				return holdResponse{Busy: true}
			}
		}
	}
	if old, ok := c.holds[h.Network.ID]; ok {
		old.expiry.Stop()
	}
	if !c.settled(h, table) {
		h.expiry = time.AfterFunc(holdLife, func() { c.dropHold(h.Network.ID, h.from) })
		c.holds[h.Network.ID] = h
		if !h.Remove { // an existing network is excluded already
			c.exclude(table)
		}
	}
	return holdResponse{}
}

// dropHold ends a hold, unless another peer has taken it over.
func (c *catalog) dropHold(id string, from peer.Name) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h, ok := c.holds[id]; ok && h.from == from {
		h.expiry.Stop()
		delete(c.holds, id)
		c.exclude(c.table.Load())
		c.notify()
	}
}

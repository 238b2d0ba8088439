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
	holds    map[string]hold // by network ID
	external []netip.Prefix  // see Registry.Reserve
	changed  chan struct{}   // closed and replaced when a hold may have ended

	excluding bool           // exclude has been called
	excluded  []netip.Prefix // by its last call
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

// reserve changes the virtual addresses that the allocator must avoid. The holder of a virtual address
// has allocated it, but that protects it only until the holder leaves. Each added address must be removed once.
func (c *catalog) reserve(removed, added []netip.Addr) {
	if len(removed)+len(added) > 0 {
		c.ipam.ChangeExclusions(singleAddrs(removed), singleAddrs(added))
	}
}

func singleAddrs(addrs []netip.Addr) (list []netip.Prefix) {
	for _, addr := range addrs {
		list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return list
}

// reserveExternal implements [Registry.Reserve].
func (c *catalog) reserveExternal(addrs []netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.external = singleAddrs(addrs)
	c.exclude(c.table.Load())
}

// isExternal reports whether an address was passed to [Registry.Reserve].
func (c *catalog) isExternal(addr netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.external, netip.PrefixFrom(addr, addr.BitLen()))
}

// exclude keeps the allocator away from the networks, the holds and the external addresses. The caller holds mu.
func (c *catalog) exclude(table *networkTable) {
	excluded := slices.Concat(table.subnets(), c.external)
	for _, h := range c.holds {
		excluded = append(excluded, h.Network.Subnet)
	}

	if c.excluding {
		c.ipam.ChangeExclusions(difference(c.excluded, excluded))
	} else {
		c.ipam.Exclude(excluded) // the allocator may have the list of a previous Registry
	}
	c.excluded = excluded
	c.excluding = true
}

// difference returns the subnets to remove from a list and to add to it, to get the subnets of another list.
func difference(before, after []netip.Prefix) (removed, added []netip.Prefix) {
	// The lists usually have the same order, so few subnets have to be counted.
	for len(before) > 0 && len(after) > 0 && before[0] == after[0] {
		before, after = before[1:], after[1:]
	}

	surplus := make(map[netip.Prefix]int, len(before))
	for _, p := range before {
		surplus[p]++
	}
	for _, p := range after {
		if surplus[p] == 0 {
			added = append(added, p)
			continue
		}
		surplus[p]--
	}

	for p, count := range surplus {
		removed = append(removed, slices.Repeat([]netip.Prefix{p}, count)...)
	}
	return removed, added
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

package dns

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/networkmap"
	"github.com/overweave/overweave/mesh/gossip"
)

// rewriteTime is how long the registries get to write a network again after it has left the map with its
// writer. They normally need less than a second.
const rewriteTime = time.Minute

// DefaultNetwork returns a function that reports whether a record belongs to the default network, and not to a
// named network of package ipam/network. A dnsserver.Server without a view calls DefaultNetwork, and omits all
// other records. The addresses that this peer has registered always count as the default network.
//
// From the first call on, the table follows the cluster's named networks, which needs [Table.Run]. Until it has
// fetched them, a name of another peer does not pass if it has the form of a member's name, with several labels
// before the domain. DefaultNetwork fails if the bus has a network.Registry, because the clients of such a
// program may be members, and need the registry's views.
func (t *Table) DefaultNetwork() (includes func(name string, addr netip.Addr) bool, err error) {
	if t.alone {
		return func(string, netip.Addr) bool { return true }, nil
	}

	t.following.Do(func() { t.followErr = t.followNetworks() })
	if t.followErr != nil {
		return nil, t.followErr
	}
	return t.isInDefaultNetwork, nil
}

// followNetworks joins the channel of the registries, and lets Run read it.
func (t *Table) followNetworks() error {
	records, err := gossip.NewMap(gossip.MapConfig{Bus: t.cfg.Bus, Channel: networkmap.Channel})
	if errors.Is(err, gossip.ErrChannelTaken) {
		return errors.New("the bus has a network.Registry, so clients may be in different networks; " +
			"set dnsserver.Config.View to a function that calls Registry.View")
	}
	if err != nil {
		return fmt.Errorf("follow the named networks: %w", err)
	}

	t.networks.Store(&networkList{records: records, byKey: map[string]listedNetwork{}, registries: map[string]bool{}})
	close(t.followed)
	t.run.Expect(func(err error) { t.cfg.Log.Warn("DNS table is not running; some names stay hidden", "err", err) })
	return nil
}

func (t *Table) isInDefaultNetwork(name string, addr netip.Addr) bool {
	addr = addr.Unmap()
	named, known := t.networks.Load().contains(addr)
	if !known {
		named = strings.Contains(strings.TrimSuffix(lower(fqdn(name)), "."+t.cfg.Domain), ".")
	}
	if !named {
		return true
	}

	// An allocator without a registry does not avoid the subnets of the networks.
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.ContainsFunc(t.recs.addrs[addr], func(rec *record) bool { return rec.Origin == t.self })
}

// A networkList follows the subnets of the named networks in the map of the registries. It never writes to
// that map, so the registries do not take this peer for a registry.
type networkList struct {
	records *gossip.Map

	mu         sync.RWMutex
	fetched    bool
	byKey      map[string]listedNetwork
	registries map[string]bool // the keys of the registries' own records
	since      time.Time       // when registries last ceased to be empty
}

type listedNetwork struct {
	Subnet  netip.Prefix `json:"subnet"`
	Subnet6 netip.Prefix `json:"subnet6"`

	vanished time.Time // when it left the map, or zero
}

// run follows the map until ctx is done.
func (l *networkList) run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { _ = l.records.Run(ctx) }) // it fails only when it is called twice

	// The wait is limited because the other peers may be down.
	limited, cancel := context.WithTimeout(ctx, learnTime)
	_ = l.records.WaitSyncReachable(limited)
	cancel()

	for key, value := range l.records.Prefix("") {
		l.update(gossip.MapEvent{Key: key, Value: value})
	}
	l.mu.Lock()
	l.fetched = true
	l.mu.Unlock()

	for e := range l.records.Watch(ctx) {
		l.update(e)
	}
}

func (l *networkList) update(e gossip.MapEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Expired networks must go before the registries do, or they would count again.
	maps.DeleteFunc(l.byKey, func(_ string, n listedNetwork) bool { return l.hasExpired(n) })

	id, isRemoval := strings.CutPrefix(e.Key, networkmap.RemovedKey)
	switch {
	case isRemoval && string(e.Value) == networkmap.RemovedByUser:
		delete(l.byKey, networkmap.NetworkKey+id)
		delete(l.byKey, networkmap.KeptKey+id)
	case strings.HasPrefix(e.Key, networkmap.NetworkKey), strings.HasPrefix(e.Key, networkmap.KeptKey):
		l.updateNetwork(e)
	case strings.HasPrefix(e.Key, networkmap.PeerKey):
		l.updateRegistry(e)
	}
}

func (l *networkList) updateNetwork(e gossip.MapEvent) {
	var n listedNetwork
	if json.Unmarshal(e.Value, &n) == nil {
		l.byKey[e.Key] = n
		return
	}

	if old, known := l.byKey[e.Key]; known && old.vanished.IsZero() {
		old.vanished = time.Now()
		l.byKey[e.Key] = old
	}
}

func (l *networkList) updateRegistry(e gossip.MapEvent) {
	if e.Deleted {
		delete(l.registries, e.Key)
		return
	}

	if len(l.registries) == 0 {
		l.since = time.Now()
	}
	l.registries[e.Key] = true
}

// hasExpired reports whether a network must have been removed, although this peer has missed the removal. The
// absence of a network proves nothing while no registry is there to write it, and its names may still be held.
func (l *networkList) hasExpired(n listedNetwork) bool {
	if n.vanished.IsZero() || len(l.registries) == 0 {
		return false
	}
	return min(time.Since(n.vanished), time.Since(l.since)) >= rewriteTime
}

// contains reports whether addr is in a named network, and whether the networks have been fetched.
func (l *networkList) contains(addr netip.Addr) (named, fetched bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	for _, n := range l.byKey {
		if (n.Subnet.Contains(addr) || n.Subnet6.Contains(addr)) && !l.hasExpired(n) {
			return true, l.fetched
		}
	}
	return false, l.fetched
}

// isFetching reports whether the first networks have yet to arrive. l may be nil.
func (l *networkList) isFetching() bool {
	if l == nil {
		return false
	}

	l.mu.RLock()
	defer l.mu.RUnlock()
	return !l.fetched
}

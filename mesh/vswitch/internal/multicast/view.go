package multicast

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	floodShards = 64
	// maxFloodSets bounds the cached sets of each shard; a full shard is cleared.
	maxFloodSets = 256
)

// A view caches the results for one state of the memberships and one snapshot of the path tables.
type view struct {
	*groups
	tables *table.Snapshot

	reachable func() map[peer.Name]bool // includes this peer
	wantAll   func() []peer.Name        // the other peers that request all groups or announce nothing

	mu   sync.Mutex // serializes writers of sets
	sets [floodShards]atomic.Pointer[map[floodKey][]peer.Name]
}

// floodKey identifies frames that are flooded alike. Without a group, it stands for membership reports.
type floodKey struct {
	src   peer.Name
	group overlay.MAC
}

// view returns the current view. The readers replace an outdated view, so a change of the routes does
// not have to involve this package.
func (s *Snooper) view() *view {
	g, tables := s.groups.Load(), s.tables.Load()
	if v := s.cache.Load(); v != nil && v.groups == g && v.tables == tables {
		return v
	}
	v := newView(g, tables)
	s.cache.Store(v)
	return v
}

func newView(g *groups, tables *table.Snapshot) *view {
	v := &view{groups: g, tables: tables}
	v.reachable = sync.OnceValue(func() map[peer.Name]bool {
		set := map[peer.Name]bool{}
		for _, p := range append(slices.Clip(tables.Routes.Peers()), tables.Self) {
			set[p] = true
		}
		return set
	})
	v.wantAll = sync.OnceValue(func() []peer.Name {
		return slices.DeleteFunc(slices.Sorted(slices.Values(tables.Routes.Peers())), func(p peer.Name) bool {
			a, announces := g.announced[p]
			return p == tables.Self || announces && !a.All
		})
	})
	return v
}

// Flood returns the next hops of a frame that src floods to dst. These are all of this peer's children in
// the broadcast tree, unless dst is a snooped group.
func (s *Snooper) Flood(src peer.Name, dst overlay.MAC) []peer.Name {
	tables := s.tables.Load()
	all := tables.Flood(src)
	if len(all) == 0 || !isSnooped(dst) || isSolicitedNode(dst) {
		return all
	}
	if len(s.groups.Load().members[dst]) == 0 && !slices.ContainsFunc(all, tables.Leaf) {
		return all
	}
	return s.view().set(floodKey{src, dst})
}

// FloodReport returns the next hops of a membership report: the neighbours that lead to routers, or to
// peers that announce nothing.
func (s *Snooper) FloodReport(src peer.Name) []peer.Name {
	v := s.view()
	if len(v.tables.Flood(src)) == 0 {
		return nil
	}
	return v.set(floodKey{src: src})
}

// HasJoined reports whether a peer has announced a member of a group.
func (s *Snooper) HasJoined(name peer.Name, group overlay.MAC) bool {
	return slices.Contains(s.groups.Load().members[group], name)
}

// WantAll returns the other reachable peers that receive all groups, sorted by name.
func (s *Snooper) WantAll() []peer.Name { return slices.Clone(s.view().wantAll()) }

// Groups calls f for each group that has reachable members, in the order of the addresses.
func (s *Snooper) Groups(f func(group overlay.MAC, members []peer.Name)) {
	v := s.view()
	for _, group := range slices.SortedFunc(maps.Keys(v.members), compareMACs) {
		if members := v.reachableMembers(group); len(members) > 0 {
			f(group, members)
		}
	}
}

func (v *view) reachableMembers(group overlay.MAC) []peer.Name {
	return slices.DeleteFunc(slices.Sorted(slices.Values(v.members[group])), func(p peer.Name) bool { return !v.reachable()[p] })
}

// set returns the next hops for a key, and caches them.
func (v *view) set(k floodKey) []peer.Name {
	shard := &v.sets[(byte(k.src)^k.group[5]^k.group[4]<<3)%floodShards]
	if sets := shard.Load(); sets != nil {
		if set, have := (*sets)[k]; have {
			return set
		}
	}
	set := v.compute(k)
	v.mu.Lock()
	defer v.mu.Unlock()
	sets := map[floodKey][]peer.Name{}
	if old := shard.Load(); old != nil && len(*old) < maxFloodSets {
		sets = maps.Clone(*old)
	}
	sets[k] = set
	shard.Store(&sets)
	return set
}

// compute returns the neighbours that lead to members of a group, or to peers that want all groups. A group
// whose members are all unreachable is flooded like a group without known members.
func (v *view) compute(k floodKey) []peer.Name {
	all, receivers := v.tables.Flood(k.src), v.wantAll()
	var wanted []peer.Name
	if k.group != (overlay.MAC{}) {
		if receivers = v.reachableMembers(k.group); len(receivers) == 0 {
			return v.spareLeaves(all)
		}
		wanted = slices.Clone(v.set(floodKey{src: k.src}))
	}
	for _, p := range receivers {
		if hop, ok := v.tables.Routes.FloodHop(k.src, p); ok && !slices.Contains(wanted, hop) {
			wanted = append(wanted, hop)
		}
	}
	hops := slices.DeleteFunc(slices.Clone(all), func(hop peer.Name) bool { return !slices.Contains(wanted, hop) })
	if k.src == v.tables.Self && v.tables.Sparse() {
		return v.bypassTree(hops, k.group)
	}
	return hops
}

// spareLeaves returns the next hops of a group without known members. It omits the leaves that announce their
// groups, because a leaf would pay for a stream that nobody watches.
func (v *view) spareLeaves(all []peer.Name) []peer.Name {
	// A leaf learns of new members only in batches.
	if v.tables.Leaf(v.tables.Self) {
		return all
	}

	return slices.DeleteFunc(slices.Clone(all), func(hop peer.Name) bool {
		a, announces := v.announced[hop]
		return announces && !a.All && v.tables.Leaf(hop)
	})
}

package multicast

import (
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// maxChanges is how many changed groups are reported one by one.
const maxChanges = 64

// Memberships holds the announcement of each peer. It is immutable.
type Memberships map[peer.Name]Announcement

// An Announcement has the fields of vswitch.Announcement, which documents them.
type Announcement struct {
	Version uint64
	All     bool
	Groups  []overlay.MAC // sorted
}

// with returns a copy of m in which a peer has the given announcement.
func (m Memberships) with(name peer.Name, a Announcement) Memberships {
	out := make(Memberships, len(m)+1)
	maps.Copy(out, m)
	out[name] = a
	return out
}

// groups holds the memberships of all peers, by peer and by group. It is immutable.
type groups struct {
	announced Memberships
	members   map[overlay.MAC][]peer.Name
}

// with returns the result of replacing the memberships, and the groups whose members have changed. A zero
// MAC stands for all groups. If nothing has changed apart from versions, the result is g itself.
func (g *groups) with(announced Memberships) (next *groups, changes []overlay.MAC) {
	next = &groups{announced: announced, members: g.members}
	changed, all := map[overlay.MAC]bool{}, false
	set := func(group overlay.MAC, members []peer.Name) {
		if len(changed) == 0 {
			next.members = maps.Clone(next.members)
		}
		changed[group], next.members[group] = true, members
		if len(members) == 0 {
			delete(next.members, group)
		}
	}
	compare := func(p peer.Name, was, is Announcement, inBoth bool) {
		all = all || !inBoth || was.All != is.All
		if sameGroups(was, is) {
			return
		}
		for _, group := range without(was.Groups, is.Groups) {
			set(group, slices.DeleteFunc(slices.Clone(next.members[group]), func(q peer.Name) bool { return q == p }))
		}
		for _, group := range without(is.Groups, was.Groups) {
			set(group, append(slices.Clip(next.members[group]), p))
		}
	}
	for p, is := range announced {
		was, inBoth := g.announced[p]
		compare(p, was, is, inBoth)
	}
	for p, was := range g.announced {
		if _, inBoth := announced[p]; !inBoth {
			compare(p, was, Announcement{}, false)
		}
	}
	switch {
	case all || len(changed) > maxChanges:
		return next, []overlay.MAC{{}}
	case len(changed) == 0:
		return g, nil
	}
	return next, slices.Collect(maps.Keys(changed))
}

// without returns the elements of a that are not in b. Both are sorted.
func without(a, b []overlay.MAC) []overlay.MAC {
	return slices.DeleteFunc(slices.Clone(a), func(group overlay.MAC) bool {
		_, found := slices.BinarySearchFunc(b, group, compareMACs)
		return found
	})
}

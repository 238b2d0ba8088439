package multicast

import (
	"cmp"
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Every gossip message is merged into the memberships of all peers. Merge is generic
// so that it works on vswitch.Memberships itself, which would otherwise have to be converted each time.

// announcement matches Announcement and vswitch.Announcement.
type announcement interface {
	~struct {
		Version uint64
		All     bool
		Groups  []overlay.MAC
	}
}

func compareMACs(a, b overlay.MAC) int { return slices.Compare(a[:], b[:]) }

// sameGroups reports whether two announcements are equal apart from their versions.
func sameGroups(a, b Announcement) bool {
	return a.All == b.All && slices.Equal(a.Groups, b.Groups)
}

// mergeAnnouncements returns the later announcement, or the union of two with the same version.
func mergeAnnouncements(a, b Announcement) Announcement {
	switch {
	case a.Version > b.Version || a.Version == b.Version && sameGroups(a, b):
		return a
	case a.Version < b.Version:
		return b
	}
	groups := slices.Compact(slices.SortedFunc(slices.Values(slices.Concat(a.Groups, b.Groups)), compareMACs))
	all := a.All || b.All || len(groups) > MaxGroups
	return Announcement{Version: a.Version, All: all, Groups: groups[:min(len(groups), MaxGroups)]}
}

// Merge returns the latest announcement of each peer in m and other, and reports whether the result
// differs from m. It modifies neither argument.
func Merge[A announcement](m, other map[peer.Name]A) (union map[peer.Name]A, more bool) {
	equal := func(a, b A) bool {
		x, y := Announcement(a), Announcement(b)
		return x.Version == y.Version && sameGroups(x, y)
	}
	var changed []peer.Name
	union = m
	for name, b := range other {
		a, known := m[name]
		if merged := A(mergeAnnouncements(Announcement(a), Announcement(b))); !known || !equal(merged, a) {
			changed = append(changed, name)
			if len(changed) == 1 {
				union = clone(m)
			}
			union[name] = merged
		}
	}
	if len(union) <= MaxAnnouncers {
		return union, len(changed) > 0
	}
	if len(changed) == 0 {
		union = clone(m)
	}
	dropOldest(union)
	return union, len(union) != len(m) || slices.ContainsFunc(changed, func(name peer.Name) bool {
		_, kept := union[name]
		return kept
	})
}

// clone is like maps.Clone, but never returns nil.
func clone[A any](m map[peer.Name]A) map[peer.Name]A {
	if m == nil {
		return map[peer.Name]A{}
	}
	return maps.Clone(m)
}

// dropOldest deletes all but the MaxAnnouncers most recent announcements from a map that has more.
func dropOldest[A announcement](m map[peer.Name]A) {
	type stamp struct {
		name    peer.Name
		version uint64
	}
	newestFirst := func(a, b stamp) int { return cmp.Or(cmp.Compare(b.version, a.version), cmp.Compare(a.name, b.name)) }
	stamps := make([]stamp, 0, len(m))
	for name, a := range m {
		stamps = append(stamps, stamp{name, Announcement(a).Version})
	}
	if len(m) == MaxAnnouncers+1 { // a single new announcement, which needs no sorting
		delete(m, slices.MaxFunc(stamps, newestFirst).name)
		return
	}
	slices.SortFunc(stamps, newestFirst)
	for _, s := range stamps[MaxAnnouncers:] {
		delete(m, s.name)
	}
}

package overlay

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MulticastChannel is the gossip channel for Memberships.
	MulticastChannel = "multicast"
	// MaxAnnouncers limits the number of peers in a [Memberships]. Beyond the limit, the most
	// recent announcements are kept, and the remaining peers receive all groups.
	MaxAnnouncers = 2048

	membershipsFormat  = 1
	announcementHeader = 6 + 8 + 1 + 2
	flagAll            = 1
)

// ErrMemberships is wrapped by the errors of [ParseMemberships].
var ErrMemberships = errors.New("overlay: malformed memberships")

// Memberships maps each peer to the multicast groups that it has announced. It is an immutable
// CRDT, intended for a gossip.State on [MulticastChannel]. The zero value is empty.
type Memberships map[peer.Name]Announcement

// An Announcement lists the multicast memberships of one peer.
type Announcement struct {
	// Version increases with each announcement from the peer. The highest version wins.
	Version uint64
	// All requests every group. A peer sets it if it has a multicast router, does not know its
	// memberships yet, or has snooping turned off.
	All bool
	// Groups holds the MAC addresses of at most MaxGroups groups, sorted and without duplicates.
	Groups []MAC
}

func compareMACs(a, b MAC) int { return bytes.Compare(a[:], b[:]) }

// same reports whether two announcements are equal apart from their versions.
func (a Announcement) same(b Announcement) bool {
	return a.All == b.All && slices.Equal(a.Groups, b.Groups)
}

// merge returns the later announcement, or the union of two with the same version.
func (a Announcement) merge(b Announcement) Announcement {
	switch {
	case a.Version > b.Version || a.Version == b.Version && a.same(b):
		return a
	case a.Version < b.Version:
		return b
	}
	groups := slices.Concat(a.Groups, b.Groups)
	slices.SortFunc(groups, compareMACs)
	groups = slices.Compact(groups)
	all := a.All || b.All || len(groups) > MaxGroups
	return Announcement{Version: a.Version, All: all, Groups: groups[:min(len(groups), MaxGroups)]}
}

// Merge returns the latest announcement of each peer in m and other, and reports whether the result
// differs from m. It modifies neither argument.
func (m Memberships) Merge(other Memberships) (union Memberships, more bool) {
	union = m
	for name, b := range other {
		a, known := m[name]
		if c := a.merge(b); !known || c.Version != a.Version || !c.same(a) {
			if !more {
				union, more = m.with(name, c), true
			}
			union[name] = c
		}
	}
	if len(union) > MaxAnnouncers {
		union = union.latest()
		more = !maps.EqualFunc(m, union, func(a, b Announcement) bool { return a.Version == b.Version && a.same(b) })
	}
	return union, more
}

// with returns a copy with announcement a of a peer.
func (m Memberships) with(name peer.Name, a Announcement) Memberships {
	out := make(Memberships, len(m)+1)
	maps.Copy(out, m)
	out[name] = a
	return out
}

// latest returns the MaxAnnouncers latest announcements.
func (m Memberships) latest() Memberships {
	names := slices.SortedFunc(maps.Keys(m), func(a, b peer.Name) int {
		return cmp.Or(cmp.Compare(m[b].Version, m[a].Version), cmp.Compare(a, b))
	})
	out := make(Memberships, MaxAnnouncers)
	for _, name := range names[:MaxAnnouncers] {
		out[name] = m[name]
	}
	return out
}

// MarshalBinary implements [encoding.BinaryMarshaler]. It never fails.
//
// The encoding starts with the byte 1 and the number of peers (2 bytes). For each peer in ascending
// order, it then has the name (6 bytes), the version (8 bytes), a flags byte in which bit 0 means
// All, the number of groups (2 bytes), and the sorted group addresses (6 bytes each). Integers are
// big-endian.
func (m Memberships) MarshalBinary() ([]byte, error) {
	if len(m) > MaxAnnouncers {
		m = m.latest()
	}
	out := binary.BigEndian.AppendUint16([]byte{membershipsFormat}, uint16(len(m)))
	for _, name := range slices.Sorted(maps.Keys(m)) {
		a := m[name]
		var flags byte
		if a.All {
			flags |= flagAll
		}
		out = binary.BigEndian.AppendUint64(name.AppendBytes(out), a.Version)
		out = binary.BigEndian.AppendUint16(append(out, flags), uint16(len(a.Groups)))
		for _, g := range a.Groups {
			out = append(out, g[:]...)
		}
	}
	return out, nil
}

// ParseMemberships parses the output of [Memberships.MarshalBinary]. It ignores unknown flags. Its
// errors wrap [ErrMemberships].
func ParseMemberships(b []byte) (Memberships, error) {
	if len(b) < 3 || b[0] != membershipsFormat {
		return nil, fmt.Errorf("%w: unknown format", ErrMemberships)
	}
	count := int(binary.BigEndian.Uint16(b[1:]))
	b = b[3:]
	if count > MaxAnnouncers || count*announcementHeader > len(b) {
		return nil, fmt.Errorf("%w: %d peers in %d bytes", ErrMemberships, count, len(b))
	}
	m, last := make(Memberships, count), peer.Name(0)
	for range count {
		name, a, rest, err := parseAnnouncement(b)
		if err != nil {
			return nil, err
		}
		if name <= last {
			return nil, fmt.Errorf("%w: peers are not sorted", ErrMemberships)
		}
		m[name], last, b = a, name, rest
	}
	if len(b) > 0 {
		return nil, fmt.Errorf("%w: %d trailing bytes", ErrMemberships, len(b))
	}
	return m, nil
}

func parseAnnouncement(b []byte) (name peer.Name, a Announcement, rest []byte, err error) {
	if len(b) < announcementHeader {
		return 0, a, nil, fmt.Errorf("%w: truncated", ErrMemberships)
	}
	if name, err = peer.FromBytes(b[:6]); err != nil {
		return 0, a, nil, fmt.Errorf("%w: %w", ErrMemberships, err)
	}
	a.Version, a.All = binary.BigEndian.Uint64(b[6:]), b[14]&flagAll != 0
	count := int(binary.BigEndian.Uint16(b[15:]))
	b = b[announcementHeader:]
	if count > MaxGroups || count*len(MAC{}) > len(b) {
		return 0, a, nil, fmt.Errorf("%w: %d groups of %s in %d bytes", ErrMemberships, count, name, len(b))
	}
	for i := range count {
		g := MAC(b[i*len(MAC{}):])
		if !g.snooped() || i > 0 && compareMACs(a.Groups[i-1], g) >= 0 {
			return 0, a, nil, fmt.Errorf("%w: invalid or unsorted group %s of peer %s", ErrMemberships, g, name)
		}
		a.Groups = append(a.Groups, g)
	}
	return name, a, b[count*len(MAC{}):], nil
}

package vswitch

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/multicast"
)

const (
	// MulticastChannel is the gossip channel for Memberships.
	MulticastChannel = "multicast"
	// MaxAnnouncers limits the number of peers in a [Memberships]. Beyond the limit, the most
	// recent announcements are kept, and the remaining peers receive all groups.
	MaxAnnouncers = multicast.MaxAnnouncers
	// MaxGroups limits the number of groups that a peer announces. A peer whose containers have
	// joined more groups receives all multicast traffic.
	MaxGroups = multicast.MaxGroups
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
	Groups []overlay.MAC
}

// Merge returns the latest announcement of each peer in m and other, and reports whether the result
// differs from m. It modifies neither argument.
func (m Memberships) Merge(other Memberships) (union Memberships, more bool) {
	return multicast.Merge(m, other)
}

// MarshalBinary implements [encoding.BinaryMarshaler]. It never fails.
//
// The encoding starts with the byte 1 and the number of peers (2 bytes). For each peer in ascending
// order, it then has the name (6 bytes), the version (8 bytes), a flags byte in which bit 0 means
// All, the number of groups (2 bytes), and the sorted group addresses (6 bytes each). Integers are
// big-endian.
func (m Memberships) MarshalBinary() ([]byte, error) {
	return m.internal().Encode(), nil
}

// ParseMemberships parses the output of [Memberships.MarshalBinary]. It ignores unknown flags. Its
// errors wrap [ErrMemberships].
func ParseMemberships(b []byte) (Memberships, error) {
	m, err := multicast.Parse(b)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMemberships, err)
	}
	return exportMemberships(m), nil
}

// internal converts m. The result shares the lists of groups with m.
func (m Memberships) internal() multicast.Memberships {
	out := make(multicast.Memberships, len(m))
	for name, a := range m {
		out[name] = multicast.Announcement(a)
	}
	return out
}

func exportMemberships(m multicast.Memberships) Memberships {
	out := make(Memberships, len(m))
	for name, a := range m {
		out[name] = Announcement(a)
	}
	return out
}

// SetMemberships replaces the announcements of the other peers. Announcements of unreachable peers
// have no effect. This peer's own entry in m is not adopted, but if it is newer than the local
// announcement, the switch announces again with a higher version. The Forwarder retains the
// lists of groups, so do not modify them afterwards.
func (f *Forwarder) SetMemberships(m Memberships) {
	f.snooper.SetMemberships(m.internal())
}

// A GroupEntry lists the peers that have members of a multicast group.
type GroupEntry struct {
	Group   overlay.MAC `json:"group"`
	Members []peer.Name `json:"members"`
}

// Groups returns the multicast groups that have members at reachable peers, sorted by address.
func (f *Forwarder) Groups() (list []GroupEntry) {
	f.snooper.Groups(func(group overlay.MAC, members []peer.Name) {
		list = append(list, GroupEntry{group, members})
	})
	return list
}

// WantAll returns the other reachable peers that receive all multicast groups, sorted by name.
// These peers have either announced nothing or requested all groups.
func (f *Forwarder) WantAll() []peer.Name { return f.snooper.WantAll() }

// IsMembership reports whether frame is an IGMP or MLD message. The decision for such a frame
// depends on its contents (see [Forwarder.CapturedFrame]), so a datapath must pass all of them to
// the switch.
//
// These frames have a multicast destination and may have VLAN tags. They carry protocol 2 in IPv4
// (EtherType 0x0800), or protocol 58 with ICMPv6 type 130, 131, 132 or 143 in IPv6 (EtherType
// 0x86dd).
func IsMembership(frame []byte) bool { return multicast.IsMembership(frame) }

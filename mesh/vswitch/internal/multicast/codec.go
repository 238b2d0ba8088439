package multicast

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MaxAnnouncers limits the number of peers in a message.
	MaxAnnouncers = 2048

	membershipsFormat  = 1
	announcementHeader = 6 + 8 + 1 + 2
	flagAll            = 1
)

// Encode returns the format that vswitch.Memberships.MarshalBinary documents.
func (m Memberships) Encode() []byte {
	if len(m) > MaxAnnouncers {
		m = clone(m)
		dropOldest(m)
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
	return out
}

// Parse parses the output of Encode. It ignores unknown flags.
func Parse(b []byte) (Memberships, error) {
	if len(b) < 3 || b[0] != membershipsFormat {
		return nil, errors.New("unknown format")
	}
	count := int(binary.BigEndian.Uint16(b[1:]))
	b = b[3:]
	if count > MaxAnnouncers || count*announcementHeader > len(b) {
		return nil, fmt.Errorf("%d peers in %d bytes", count, len(b))
	}
	m, last := make(Memberships, count), peer.Name(0)
	for range count {
		name, a, rest, err := parseAnnouncement(b)
		if err != nil {
			return nil, err
		}
		if name <= last {
			return nil, errors.New("peers are not sorted")
		}
		m[name], last, b = a, name, rest
	}
	if len(b) > 0 {
		return nil, fmt.Errorf("%d trailing bytes", len(b))
	}
	return m, nil
}

func parseAnnouncement(b []byte) (name peer.Name, a Announcement, rest []byte, err error) {
	if len(b) < announcementHeader {
		return 0, a, nil, errors.New("truncated")
	}
	if name, err = peer.FromBytes(b[:6]); err != nil {
		return 0, a, nil, err
	}
	a.Version, a.All = binary.BigEndian.Uint64(b[6:]), b[14]&flagAll != 0
	count := int(binary.BigEndian.Uint16(b[15:]))
	b = b[announcementHeader:]
	if count > MaxGroups || count*len(overlay.MAC{}) > len(b) {
		return 0, a, nil, fmt.Errorf("%d groups of %s in %d bytes", count, name, len(b))
	}
	for i := range count {
		g := overlay.MAC(b[i*len(overlay.MAC{}):])
		if !isSnooped(g) || i > 0 && compareMACs(a.Groups[i-1], g) >= 0 {
			return 0, a, nil, fmt.Errorf("invalid or unsorted group %x of peer %s", g[:], name)
		}
		a.Groups = append(a.Groups, g)
	}
	return name, a, b[count*len(overlay.MAC{}):], nil
}

package wire

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/mesh/peer"
)

// This file encodes a roster.State, in the same way for both codecs and for the store. The notation is
// explained in compact.go:
//
//	members   list of (name, role, version, since)
//	roster    generation, list of (voter, term, resigned), list of (absent peer, term, seconds),
//	          list of reclaimed peers
//	promised  ballot
//	accepted  ballot
//	value     roster, and a ring if it has reclaimed peers; only if the accepted ballot is not zero
//	earlier   list of the members that know no council; always empty, and ignored
//	unproven  list of the members that are on probation; this list and the previous list are missing
//	          in a store of release 0.7, where all members are on probation
//	leaves    list of the members that are leaves; may be missing, which means no member
//
// A generation and a ballot are a number and a name. Further bytes are ignored, for later releases.

// maxSerial limits the numbers that peers increment, so that they cannot overflow.
const maxSerial = 1 << 62

// encodeRoster returns nil if s is nil.
func encodeRoster(s *roster.State) []byte {
	if s == nil {
		return nil
	}

	names := slices.Sorted(maps.Keys(s.Members))
	b := binary.AppendUvarint(nil, uint64(len(names)))
	for _, p := range names {
		m := s.Members[p]
		b = append(p.AppendBytes(b), byte(m.Role))
		b = binary.AppendUvarint(binary.AppendUvarint(b, m.Version), m.Since)
	}

	b = appendRoster(b, &s.Roster)
	b = appendSerial(appendSerial(b, s.Promised), s.Accepted)
	if s.Value != nil {
		b = appendRoster(b, &s.Value.Roster)
		if s.Value.Ring != nil {
			b = appendRing(b, s.Value.Ring, s.Value.Generation.Peer)
		}
	}

	// Release 0.9 gives every host a seat while it believes that some member knows no council, such as a host
	// that died before it was upgraded. Its ballots and ours would then undo each other. It adopts our
	// claim that all members know the council, so the list of exceptions must be present and empty.
	b = appendNames(b, nil)

	// In a steady cluster all members are proven, so this list is empty too.
	b = appendNames(b, slices.DeleteFunc(slices.Clone(names), func(p peer.Name) bool { return s.Members[p].Proven }))
	return appendNames(b, slices.DeleteFunc(names, func(p peer.Name) bool { return !s.Members[p].Leaf }))
}

func appendSerial(b []byte, x roster.Serial) []byte {
	return x.Peer.AppendBytes(binary.AppendUvarint(b, x.Number))
}

func appendRoster(b []byte, r *roster.Roster) []byte {
	b = binary.AppendUvarint(appendSerial(b, r.Generation), uint64(len(r.Voters)))
	for _, v := range r.Voters {
		var resigned byte
		if v.Resigned {
			resigned = 1
		}
		b = append(binary.AppendUvarint(v.Peer.AppendBytes(b), v.Term), resigned)
	}
	b = binary.AppendUvarint(b, uint64(len(r.Absent)))
	for _, a := range r.Absent {
		b = binary.AppendUvarint(a.Peer.AppendBytes(b), a.Term)
		b = binary.AppendUvarint(b, uint64(a.Age/time.Second))
	}
	return appendNames(b, r.Reclaimed)
}

// decodeRoster returns nil if b is empty.
func decodeRoster(b []byte) (*roster.State, error) {
	if len(b) == 0 {
		return nil, nil
	}
	d := reader{cursor.New(b)}
	s := &roster.State{Members: d.members(), Roster: d.roster(), Promised: d.serial(), Accepted: d.serial()}
	d.Require(s.Accepted.Compare(s.Promised) <= 0)
	if s.Accepted != (roster.Ballot{}) {
		s.Value = &roster.Value{Roster: d.roster()}
		d.Require(s.Generation.Number < s.Value.Generation.Number)
		if len(s.Value.Reclaimed) > 0 {
			s.Value.Ring, _ = d.ring()
			d.Require(!s.Value.Ring.Empty() && s.Value.Ring.Check() == nil)
		}
	}
	if d.Len() > 0 {
		d.names() // the members that know no council
		d.unproven(s.Members)
	}
	if d.Len() > 0 {
		d.leaves(s.Members)
	}
	d.Next(uint64(d.Len()))
	if err := d.end("roster"); err != nil {
		return nil, err
	}
	return s, nil
}

// below reads a number that is less than limit.
func (d *reader) below(limit uint64) uint64 {
	n := d.Uvarint()
	d.Require(n < limit)
	return n
}

func (d *reader) serial() roster.Serial {
	return roster.Serial{Number: d.below(maxSerial), Peer: d.name()}
}

func (d *reader) members() map[peer.Name]roster.Member {
	members := make(map[peer.Name]roster.Member)
	for range d.count(peer.NameSize + 3) {
		p := d.nonzeroName()
		members[p] = roster.Member{Role: roster.Role(d.Byte()), Version: d.below(maxSerial), Since: d.Uvarint()}
	}
	d.Require(len(members) <= roster.MaxPeers+1)
	return members
}

// unproven reads the list of the members that are on probation, and marks all other members as proven.
func (d *reader) unproven(members map[peer.Name]roster.Member) {
	list := d.names()
	slices.Sort(list)

	for p, m := range members {
		_, onProbation := slices.BinarySearch(list, p)
		m.Proven = !onProbation
		members[p] = m
	}
}

// leaves reads the list of leaves, and sets their flags.
func (d *reader) leaves(members map[peer.Name]roster.Member) {
	for _, p := range d.names() {
		if m, known := members[p]; known {
			m.Leaf = true
			members[p] = m
		}
	}
}

func (d *reader) roster() roster.Roster {
	r := roster.Roster{Generation: d.serial()}
	voters := d.count(peer.NameSize + 2)
	if !d.Require(voters <= roster.MaxVoters) {
		return r
	}
	for range voters {
		v := roster.Voter{Peer: d.nonzeroName(), Term: d.Uvarint(), Resigned: d.Byte() != 0}
		d.Require(!slices.ContainsFunc(r.Voters, func(other roster.Voter) bool { return other.Peer == v.Peer }))
		r.Voters = append(r.Voters, v)
	}
	var last peer.Name
	for range d.count(peer.NameSize + 2) {
		a := roster.Absence{Peer: d.name(), Term: d.Uvarint(), Age: time.Duration(d.below(math.MaxUint32)) * time.Second}
		d.Require(last < a.Peer)
		last = a.Peer
		r.Absent = append(r.Absent, a)
	}
	r.Reclaimed = d.names()
	d.Require(len(r.Absent)+len(r.Reclaimed) <= roster.MaxPeers)
	return r
}

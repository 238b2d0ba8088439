package wire

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// This file implements the messages of IPv6 allocators, which use a channel that Weave Net does not
// have. A state has these fields, in which "list of" means a count followed by the elements:
//
//	version    1 byte, always 1
//	flags      1 byte
//	clock      varint, Unix seconds
//	nicknames  list of (name, length, text)
//	delays     list of (name, seconds)
//	contact    age in seconds plus 1, or 0
//	proposal   round, epochs, list of names
//	promises   list of (proposer's name, round, epochs, list of names)
//	ring       sender's name, start (16 bytes), end (16 bytes), list of seeds,
//	           list of (distance, owner's name, version, free)
//	votes      list of (voter, promised ID, accepted ID, list of names, origin ID)
//
// The ring and the votes are present only if their flags are set. A voter is a name and a UID, and
// an ID is a round and a voter. Names take 6 bytes, and other numbers are uvarints. A token's
// distance is measured from the previous token, or from the start for the first token. It is
// encoded as a length byte followed by that many bytes, big-endian. A range in a request or a
// denial is its start and its end, 32 bytes in all.
//
// The roster (see roster.go) travels as the nickname of the name 0, because the format has no
// field for it, and decoders reject any addition.

const (
	compactVersion = 1
	addrSize       = 16

	flagRing  = 1 << 0
	flagVotes = 1 << 1
	flagJoins = 1 << 2
)

var errMalformed = errors.New("malformed message")

// Compact is the codec for IPv6.
type Compact struct{}

var _ Codec = Compact{}

// EncodeState implements [Codec].
func (Compact) EncodeState(s State) []byte {
	var flags byte
	if s.Ring != nil {
		flags |= flagRing
		if s.Merges {
			flags |= flagJoins
		}
	} else if s.Claims != nil {
		flags |= flagVotes
	}
	b := binary.AppendVarint([]byte{compactVersion, flags}, s.Now)
	if r := encodeRoster(s.Roster); r != nil {
		b = binary.AppendUvarint(b, uint64(len(s.Nicknames)+1))
		b = binary.AppendUvarint(peer.Name(0).AppendBytes(b), uint64(len(r)))
		b = append(b, r...)
	} else {
		b = binary.AppendUvarint(b, uint64(len(s.Nicknames)))
	}
	for _, p := range slices.Sorted(maps.Keys(s.Nicknames)) {
		b = binary.AppendUvarint(p.AppendBytes(b), uint64(len(s.Nicknames[p])))
		b = append(b, s.Nicknames[p]...)
	}
	b = binary.AppendUvarint(b, uint64(len(s.Delays)))
	for _, p := range slices.Sorted(maps.Keys(s.Delays)) {
		b = binary.AppendUvarint(p.AppendBytes(b), uint64(s.Delays[p]/time.Second))
	}
	b = appendProposal(binary.AppendUvarint(b, toWireAge(s)), s.Reclaim.Proposal)
	b = binary.AppendUvarint(b, uint64(len(s.Reclaim.Promises)))
	for _, q := range slices.Sorted(maps.Keys(s.Reclaim.Promises)) {
		b = appendProposal(q.AppendBytes(b), s.Reclaim.Promises[q])
	}
	switch {
	case flags&flagRing != 0:
		b = appendRing(b, s.Ring, s.CopyOf)
	case flags&flagVotes != 0:
		b = appendClaims(b, s.Claims)
	}
	return b
}

func appendProposal(b []byte, x Proposal) []byte {
	return appendNames(binary.AppendUvarint(binary.AppendUvarint(b, x.Round), x.Epochs), x.Peers)
}

func appendNames(b []byte, list []peer.Name) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, p := range list {
		b = p.AppendBytes(b)
	}
	return b
}

func appendAddr(b []byte, a addr.Addr) []byte {
	w := a.Words()
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, w[0]), w[1])
}

func appendRing(b []byte, r *ring.Ring, copyOf peer.Name) []byte {
	b = appendAddr(appendAddr(copyOf.AppendBytes(b), r.Range.Start), r.Range.End)
	b = appendNames(b, r.Seeds)
	return appendTokens(b, r.Range.Start, r.Tokens)
}

// appendDistance appends the length of a number in bytes, and then the number.
func appendDistance(b []byte, distance addr.Addr) []byte {
	raw := bytes.TrimLeft(appendAddr(nil, distance), "\x00")
	return append(append(b, byte(len(raw))), raw...)
}

// appendTokens appends a list of tokens. The distance of the first token is measured from last.
func appendTokens(b []byte, last addr.Addr, tokens []ring.Token) []byte {
	b = binary.AppendUvarint(b, uint64(len(tokens)))
	for _, t := range tokens {
		b = appendDistance(b, t.At.Sub(last))
		b = binary.AppendUvarint(binary.AppendUvarint(t.Peer.AppendBytes(b), uint64(t.Version)), t.Free)
		last = t.At
	}
	return b
}

func appendClaims(b []byte, claims paxos.Claims) []byte {
	order := func(x, y paxos.Voter) int { return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.UID, y.UID)) }
	b = binary.AppendUvarint(b, uint64(len(claims)))
	for _, v := range slices.SortedFunc(maps.Keys(claims), order) {
		c := claims[v]
		b = appendID(appendID(appendVoter(b, v), c.Promise), c.Accepted)
		b = appendID(appendNames(b, c.Value.Peers), c.Value.Origin)
	}
	return b
}

func appendVoter(b []byte, v paxos.Voter) []byte {
	return binary.AppendUvarint(v.Name.AppendBytes(b), uint64(v.UID))
}

func appendID(b []byte, id paxos.ID) []byte {
	return appendVoter(binary.AppendUvarint(b, id.Round), id.Proposer)
}

// EncodeRange implements [Codec].
func (Compact) EncodeRange(r addr.Range) []byte {
	return appendAddr(appendAddr(nil, r.Start), r.End)
}

// DecodeRange implements [Codec].
func (Compact) DecodeRange(b []byte) (addr.Range, error) {
	d := reader{cursor.New(b)}
	r := addr.Range{Start: d.addr(addrSize), End: d.addr(addrSize)}
	return r, d.end("range")
}

// DecodeState implements [Codec].
func (Compact) DecodeState(b []byte) (State, error) {
	if len(b) > gossip.MaxMessage {
		return State{}, fmt.Errorf("ipam: decode state: %w: %d bytes", errTooLong, len(b))
	}
	d := reader{cursor.New(b)}
	if d.Byte() != compactVersion {
		return State{}, fmt.Errorf("ipam: decode state: %w: version", errMalformed)
	}
	flags := d.Byte()
	s := State{Now: d.Varint(), Nicknames: make(map[peer.Name]string)}
	for range d.count(peer.NameSize + 1) {
		p := d.name()
		text := d.Next(d.Uvarint())
		if p == 0 {
			var err error
			s.Roster, err = decodeRoster(text)
			d.Require(err == nil)
		} else if len(text) <= math.MaxUint8 {
			s.Nicknames[p] = string(text)
		}
	}
	raw := make(map[peer.Name]uint64)
	for range d.count(peer.NameSize + 1) {
		p := d.name()
		raw[p] = d.Uvarint()
	}
	s.Delays = fromWireDelays(raw)
	s.Age, s.Reclaim.Proposal = d.Uvarint(), d.proposal()
	for range d.count(peer.NameSize + 3) {
		if s.Reclaim.Promises == nil {
			s.Reclaim.Promises = make(map[peer.Name]Proposal)
		}
		s.Reclaim.Promises[d.nonzeroName()] = d.proposal()
	}
	d.Require(len(s.Reclaim.Promises) <= maxPromises)
	switch {
	case flags&flagRing != 0:
		s.Ring, s.CopyOf = d.ring()
		s.Merges = flags&flagJoins != 0
	case flags&flagVotes != 0:
		s.Claims = d.claims()
	}
	if err := d.end("state"); err != nil {
		return State{}, err
	}
	if s.Ring != nil && s.Ring.Empty() {
		s.Ring, s.CopyOf, s.Merges = nil, 0, false
	}
	return s, nil
}

// reader reads the fields of the compact format.
type reader struct{ cursor.Reader }

// end returns an error if any read has failed, or if input is left over.
func (d *reader) end(what string) error {
	if d.Bad() || d.Len() > 0 {
		return fmt.Errorf("ipam: decode %s: %w", what, errMalformed)
	}
	return nil
}

// count reads the length of a list whose elements take at least size bytes each. It fails if the
// remaining input is too short for such a list, which bounds the memory that the caller allocates.
func (d *reader) count(size int) int {
	n := d.Uvarint()
	if !d.Require(n <= uint64(d.Len()/size)) {
		return 0
	}
	return int(n)
}

// name reads a name, which may be 0.
func (d *reader) name() peer.Name { return peer.Name(d.BigEndian(peer.NameSize)) }

// nonzeroName reads a name that is not 0.
func (d *reader) nonzeroName() peer.Name {
	p := d.name()
	d.Require(p != 0)
	return p
}

func (d *reader) names() []peer.Name {
	var out []peer.Name
	for range d.count(peer.NameSize) {
		out = append(out, d.nonzeroName())
	}
	return out
}

// addr reads an address, or a distance between addresses, of size bytes.
func (d *reader) addr(size uint64) addr.Addr {
	d.Require(size <= addrSize)
	low := min(size, 8)
	return addr.FromWords([2]uint64{d.BigEndian(size - low), d.BigEndian(low)})
}

func (d *reader) ring() (*ring.Ring, peer.Name) {
	copyOf := d.name()
	r := ring.New(addr.Range{Start: d.addr(addrSize), End: d.addr(addrSize)})
	r.Seeds = d.names()
	d.Require(len(r.Seeds) <= maxSeeds)
	r.Tokens = d.tokens(r.Range.Start)
	return r, copyOf
}

func (d *reader) distance() addr.Addr { return d.addr(uint64(d.Byte())) }

func (d *reader) version() uint32 {
	version := d.Uvarint()
	d.Require(version <= math.MaxUint32)
	return uint32(version)
}

// tokens reads a list of tokens. The distance of the first token is measured from at.
func (d *reader) tokens(at addr.Addr) []ring.Token {
	n := d.count(peer.NameSize + 3)
	tokens := make([]ring.Token, 0, n)
	for range n {
		at = at.Add(d.distance())
		tokens = append(tokens, ring.Token{At: at, Peer: d.nonzeroName(), Version: d.version(), Free: d.Uvarint()})
	}
	return tokens
}

func (d *reader) voter() paxos.Voter { return paxos.Voter{Name: d.name(), UID: peer.UID(d.Uvarint())} }

func (d *reader) proposal() Proposal {
	x := Proposal{Round: d.Uvarint(), Epochs: d.Uvarint(), Peers: d.names()}
	d.Require(x.check() == nil)
	return x
}

func (d *reader) id() paxos.ID { return paxos.ID{Round: d.Uvarint(), Proposer: d.voter()} }

func (d *reader) claims() paxos.Claims {
	const least = 4*(peer.NameSize+1) + 3 + 1
	claims := make(paxos.Claims)
	for range d.count(least) {
		v := d.voter()
		d.Require(v.Name != 0)
		c := paxos.Claim{Promise: d.id(), Accepted: d.id()}
		c.Value = paxos.Value{Peers: d.names(), Origin: d.id()}
		claims[v] = c
	}
	return claims
}

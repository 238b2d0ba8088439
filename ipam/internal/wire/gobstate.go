package wire

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// Gob encodes peer.Name and peer.UID as unsigned integers, without validating them. The field names of
// paxos.Voter and paxos.ID are part of the protocol, like the field names of the types below.

type wireToken struct {
	Token         uint64
	Peer          peer.Name
	Version, Free uint64
}

type wireRing struct {
	Start, End uint64
	Peer       peer.Name
	Entries    []wireToken
	Seeds      []peer.Name
}

type wireValue struct {
	Value  []peer.Name
	Origin paxos.ID
}

type wireClaim struct {
	Promise, Accepted paxos.ID
	AcceptedVal       wireValue
}

// wireState is a State as gob sends it. Gob omits Paxos if it is nil, but sends it if it is empty.
// Weave Net ignores Joins and all later fields.
type wireState struct {
	Now       int64
	Nicknames map[peer.Name]string
	Paxos     map[paxos.Voter]wireClaim
	Ring      *wireRing
	Joins     bool                 // State.Merges
	Reclaim   map[peer.Name]uint64 // State.Delays, in seconds
	Dying     []peer.Name          // with Round and Epochs, the sender's Proposal
	Round     uint64
	Epochs    uint64
	Locks     []wireLock
	Contact   uint64 // State.Age
	Subnets   []wireSubnet
	Joining   *wireRing // without entries: the universe and the name of a sender that has no ring
	Former    []*wireRing
	Runs      map[peer.Name]peer.UID
	Patches   []byte // see wirePatches
	Roster    []byte // see roster.go
	Tentative []byte // with the following fields; see wireTentative
	Idle      bool
	Stored    int64
	Expired   bool
}

type wireSubnet struct {
	Start, Bits uint64
	Expires     int64
}

// wireLock is a promise: a reclaim proposal that the sender has agreed to.
type wireLock struct {
	Proposer      peer.Name
	Round, Epochs uint64
	Dying         []peer.Name
}

type wireRange struct{ Start, End uint64 }

// Gob is the codec of Weave Net 2.8 (sections 2.3 and 2.4 of docs/protocol/weavenet-ipam.md). Each
// message is a gob stream of one value, whose fields are matched by name and kind. A Gob is safe
// for concurrent use, and the zero value is ready to use.
type Gob struct{ decoders decoderCache }

var _ Codec = (*Gob)(nil)

// EncodeState implements [Codec].
func (g *Gob) EncodeState(s State) []byte {
	if s.Standing.Tentative {
		return g.encodeTentative(s)
	}
	if s.Patches != nil {
		return EncodeGob(wirePatches{s.Now, toWireAge(s), s.Patches.append(nil)})
	}
	w := wireState{
		Now: s.Now, Nicknames: make(map[peer.Name]string, len(s.Nicknames)),
		Reclaim: toWireDelays(s.Delays), Contact: toWireAge(s),
		Dying: s.Reclaim.Peers, Round: s.Reclaim.Round, Epochs: s.Reclaim.Epochs, Locks: toWireLocks(s.Reclaim.Promises),
	}
	maps.Copy(w.Nicknames, s.Nicknames) // an empty map is sent, and a nil map would not be
	for _, x := range s.Subnets {
		w.Subnets = append(w.Subnets, wireSubnet{addr.FromNetip(x.Prefix.Addr()).Uint64(), uint64(x.Prefix.Bits()), x.Expires})
	}
	w.Former, w.Runs = toWireFormer(s.Former), s.Runs
	w.Roster = encodeRoster(s.Roster)
	if s.Ring != nil {
		w.Ring, w.Joins = toWireRing(s.Ring, s.CopyOf), s.Merges
	} else {
		w.Paxos = toWireClaims(s.Claims)
		if s.Joining.Peer != 0 {
			w.Joining = toWireRing(ring.New(s.Joining.Universe), s.Joining.Peer)
		}
	}
	return EncodeGob(w)
}

// DecodeState implements [Codec].
func (g *Gob) DecodeState(b []byte) (State, error) { return g.decodeState(b, false) }

// decodeState decodes a state. wrapped reports that b comes from inside a wireTentative.
func (g *Gob) decodeState(b []byte, wrapped bool) (State, error) {
	// When gob decodes into a nil map, it preallocates as many entries as the message claims to
	// have. The maps are therefore created here. As a result, an empty map of votes looks like an
	// absent map, and hasEmptyVotes has to tell them apart.
	w := wireState{Nicknames: map[peer.Name]string{}, Paxos: map[paxos.Voter]wireClaim{}, Reclaim: map[peer.Name]uint64{}}
	w.Runs = map[peer.Name]peer.UID{}
	if err := g.decoders.decode(b, &w); err != nil {
		return State{}, fmt.Errorf("ipam: decode state: %w", err)
	}
	if len(w.Tentative) > 0 {
		if wrapped {
			return State{}, errNested
		}
		return g.decodeTentative(&w)
	}
	if len(w.Patches) > 0 {
		patches, err := decodePatches(w.Patches)
		return State{Now: w.Now, Age: w.Contact, Patches: patches}, err
	}
	s := State{Now: w.Now, Nicknames: w.Nicknames, Delays: fromWireDelays(w.Reclaim), Age: w.Contact}
	maps.DeleteFunc(s.Nicknames, func(p peer.Name, nick string) bool { return !p.IsValid() || len(nick) > math.MaxUint8 })
	for _, x := range w.Subnets {
		if x.Start <= math.MaxUint32 && x.Bits <= 32 {
			s.Subnets = append(s.Subnets, Subnet{netip.PrefixFrom(addr.From64(x.Start).Netip(true), int(x.Bits)), x.Expires})
		}
	}
	var err error
	if s.Reclaim.Proposal, err = fromWireProposal(w.Round, w.Epochs, w.Dying); err == nil {
		s.Reclaim.Promises, err = fromWireLocks(w.Locks)
	}
	if err != nil {
		return State{}, fmt.Errorf("ipam: decode state: %w", err)
	}
	if w.Ring != nil && len(w.Ring.Entries) > 0 {
		s.CopyOf, _ = peer.FromUint64(uint64(w.Ring.Peer)) // 0 if the name is invalid
		s.Merges = w.Joins
		s.Ring, err = fromWireRing(w.Ring)
	} else if len(w.Paxos) > 0 || g.hasEmptyVotes(b) {
		s.Claims, err = fromWireClaims(w.Paxos)
	}
	if err != nil {
		return State{}, fmt.Errorf("ipam: decode state: %w", err)
	}
	if s.Roster, err = decodeRoster(w.Roster); err != nil {
		return State{}, err
	}
	s.Former = fromWireFormer(w.Former)
	if len(w.Runs) > 0 {
		s.Runs = w.Runs
	}
	if j := w.Joining; j != nil && s.Ring == nil && j.Peer.IsValid() && j.Start < j.End && j.End <= math.MaxUint32 {
		s.Joining = Joining{j.Peer, addr.Range{Start: addr.From64(j.Start), End: addr.From64(j.End)}}
	}
	return s, nil
}

// hasEmptyVotes reports whether a message that is known to have no votes contains an empty map of
// votes, as opposed to no map. An empty map means that the sender is a voter.
func (g *Gob) hasEmptyVotes(b []byte) bool {
	var w struct {
		Now   int64 // gob fails unless at least one field matches
		Paxos *map[paxos.Voter]wireClaim
	}
	return g.decoders.decode(b, &w) == nil && w.Paxos != nil
}

// EncodeRange implements [Codec].
func (*Gob) EncodeRange(r addr.Range) []byte {
	return EncodeGob(wireRange{r.Start.Uint64(), r.End.Uint64()})
}

// DecodeRange implements [Codec].
func (g *Gob) DecodeRange(b []byte) (addr.Range, error) {
	var w wireRange
	if err := g.decoders.decode(b, &w); err != nil {
		return addr.Range{}, fmt.Errorf("ipam: decode range: %w", err)
	}
	if w.Start > math.MaxUint32 || w.End > math.MaxUint32 {
		return addr.Range{}, fmt.Errorf("ipam: decode range: %w", errNumber)
	}
	return addr.Range{Start: addr.From64(w.Start), End: addr.From64(w.End)}, nil
}

func toWireRing(r *ring.Ring, copyOf peer.Name) *wireRing {
	w := &wireRing{Start: r.Range.Start.Uint64(), End: r.Range.End.Uint64(), Peer: copyOf, Seeds: r.Seeds}
	w.Entries = make([]wireToken, len(r.Tokens))
	for i, t := range r.Tokens {
		w.Entries[i] = wireToken{t.At.Uint64(), t.Peer, uint64(t.Version), t.Free}
	}
	return w
}

func fromWireRing(w *wireRing) (*ring.Ring, error) {
	if w.Start > math.MaxUint32 || w.End > math.MaxUint32 {
		return nil, errNumber
	}
	r := ring.New(addr.Range{Start: addr.From64(w.Start), End: addr.From64(w.End)})
	r.Tokens = make([]ring.Token, len(w.Entries))
	for i, e := range w.Entries {
		if err := checkNames(e.Peer); err != nil {
			return nil, err
		}
		if e.Token > math.MaxUint32 || e.Version > math.MaxUint32 || e.Free > math.MaxUint32 {
			return nil, errNumber
		}
		r.Tokens[i] = ring.Token{At: addr.From64(e.Token), Peer: e.Peer, Version: uint32(e.Version), Free: e.Free}
	}
	if len(w.Seeds) > maxSeeds {
		return nil, errTooMany
	}
	r.Seeds = w.Seeds
	return r, checkNames(r.Seeds...)
}

func toWireFormer(rings []*ring.Ring) (w []*wireRing) {
	for _, r := range rings {
		w = append(w, toWireRing(r, 0))
	}
	return w
}

// fromWireFormer skips invalid rings, because the rest of the state is usable without them.
func fromWireFormer(w []*wireRing) (rings []*ring.Ring) {
	for _, x := range w[:min(len(w), conflict.MaxOtherRings)] {
		if r, err := fromWireRing(x); err == nil && !r.Empty() && r.Check() == nil {
			rings = append(rings, r)
		}
	}
	return rings
}

// checkNames returns an error for the first invalid name.
func checkNames(names ...peer.Name) error {
	for _, p := range names {
		if _, err := peer.FromUint64(uint64(p)); err != nil {
			return err
		}
	}
	return nil
}

func fromWireProposal(round, epochs uint64, dying []peer.Name) (Proposal, error) {
	x := Proposal{Round: round, Epochs: epochs, Peers: dying}
	return x, cmp.Or(checkNames(dying...), x.check())
}

func toWireDelays(delays map[peer.Name]time.Duration) map[peer.Name]uint64 {
	if len(delays) == 0 {
		return nil
	}
	w := make(map[peer.Name]uint64, len(delays))
	for p, d := range delays {
		w[p] = uint64(d / time.Second)
	}
	return w
}

// fromWireDelays skips invalid names, and delays that are zero or would overflow.
func fromWireDelays(w map[peer.Name]uint64) map[peer.Name]time.Duration {
	if len(w) == 0 {
		return nil
	}
	delays := make(map[peer.Name]time.Duration, len(w))
	for p, s := range w {
		if p.IsValid() && s > 0 && s < math.MaxInt64/uint64(time.Second) {
			delays[p] = time.Duration(s) * time.Second
		}
	}
	return delays
}

// toWireAge returns the age of s.Contact at s.Now in seconds, plus 1. It returns 0 if s has no
// contact.
func toWireAge(s State) uint64 {
	if s.Contact.IsZero() {
		return 0
	}
	return uint64(max(s.Now-s.Contact.Unix(), 0)) + 1
}

func toWireLocks(promises map[peer.Name]Proposal) (w []wireLock) {
	for _, p := range slices.Sorted(maps.Keys(promises)) {
		x := promises[p]
		w = append(w, wireLock{p, x.Round, x.Epochs, x.Peers})
	}
	return w
}

func fromWireLocks(w []wireLock) (map[peer.Name]Proposal, error) {
	if len(w) == 0 {
		return nil, nil
	}
	if len(w) > maxPromises {
		return nil, errTooMany
	}
	promises := make(map[peer.Name]Proposal)
	for _, x := range w {
		proposal, err := fromWireProposal(x.Round, x.Epochs, x.Dying)
		if err := cmp.Or(checkNames(x.Proposer), err); err != nil {
			return nil, err
		}
		promises[x.Proposer] = proposal
	}
	return promises, nil
}

func toWireClaims(claims paxos.Claims) map[paxos.Voter]wireClaim {
	if claims == nil {
		return nil
	}
	w := make(map[paxos.Voter]wireClaim, len(claims))
	for v, c := range claims {
		w[v] = wireClaim{c.Promise, c.Accepted, wireValue{c.Value.Peers, c.Value.Origin}}
	}
	return w
}

func fromWireClaims(w map[paxos.Voter]wireClaim) (paxos.Claims, error) {
	claims := make(paxos.Claims, len(w))
	for v, c := range w {
		value := paxos.Value{Peers: c.AcceptedVal.Value, Origin: c.AcceptedVal.Origin}
		if err := cmp.Or(checkNames(v.Name), checkNames(value.Peers...)); err != nil {
			return nil, err
		}
		claims[v] = paxos.Claim{Promise: c.Promise, Accepted: c.Accepted, Value: value}
	}
	return claims, nil
}

package wire

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/reclaim"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

type wireToken struct {
	Token, Peer   uint64
	Version, Free uint64
}

type wireRing struct {
	Start, End, Peer uint64
	Entries          []wireToken
	Seeds            []uint64
}

type wireVoter struct{ Name, UID uint64 }

type wireID struct {
	Round    uint64
	Proposer wireVoter
}

type wireValue struct {
	Value  []uint64
	Origin wireID
}

type wireClaim struct {
	Promise, Accepted wireID
	AcceptedVal       wireValue
}

// wireState is the gossiped state. A nil Paxos is left out, an empty one is sent.
type wireState struct {
	Now       int64
	Nicknames map[uint64]string
	Paxos     map[wireVoter]wireClaim
	Ring      *wireRing
	Joins     bool              // not known to Weave Net, which ignores it; see package conflict
	Reclaim   map[uint64]uint64 // the same, as all below; seconds, by peer
	Dying     []uint64          // see package reclaim
	Round     uint64
	Epochs    uint64
	Locks     []wireLock
	Contact   uint64 // seconds ago, plus 1; 0: not told
}

// wireLock is what the sender has agreed to.
type wireLock struct {
	Proposer, Round, Epochs uint64
	Dying                   []uint64
}

type wireRange struct{ Start, End uint64 }

// Gob is the codec of Weave Net 2.8 (sections 2.3 and 2.4 of docs/protocol/weavenet-ipam.md): gob streams of one value each.
// Gob matches fields by name and kind. It is safe for concurrent use, and the zero value is ready.
type Gob struct{ decoders decoderCache }

var _ Codec = (*Gob)(nil)

// EncodeState implements [Codec].
func (*Gob) EncodeState(s State) []byte {
	w := wireState{
		Now: s.Now, Nicknames: make(map[uint64]string, len(s.Nicknames)),
		Reclaim: toWireDelays(s.Delays), Contact: toWireAge(s),
		Dying: toWireNames(s.Reclaim.Peers), Round: s.Reclaim.Round, Epochs: s.Reclaim.Epochs, Locks: toWireLocks(s.Reclaim.Promises),
	}
	for n, nick := range s.Nicknames {
		w.Nicknames[uint64(n)] = nick
	}
	if s.Ring != nil {
		w.Ring, w.Joins = toWireRing(s.Ring, s.CopyOf), s.Merges
	} else {
		w.Paxos = toWireClaims(s.Claims)
	}
	return EncodeGob(w)
}

// DecodeState implements [Codec].
func (g *Gob) DecodeState(b []byte) (State, error) {
	// Gob allocates a nil map with as many entries as the message announces; so none is nil, and a second look tells whether
	// the votes are empty or absent.
	w := wireState{Nicknames: map[uint64]string{}, Paxos: map[wireVoter]wireClaim{}, Reclaim: map[uint64]uint64{}}
	if err := g.decoders.decode(b, &w); err != nil {
		return State{}, fmt.Errorf("ipam: decode state: %w", err)
	}
	s := State{Now: w.Now, Nicknames: make(map[peer.Name]string, len(w.Nicknames)), Delays: fromWireDelays(w.Reclaim), Age: w.Contact}
	for n, nick := range w.Nicknames {
		if name, err := peer.FromUint64(n); err == nil && len(nick) <= math.MaxUint8 {
			s.Nicknames[name] = nick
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
		s.CopyOf, _ = peer.FromUint64(w.Ring.Peer) // 0 if it is no name
		s.Merges = w.Joins
		s.Ring, err = fromWireRing(w.Ring)
	} else if len(w.Paxos) > 0 || g.hasEmptyVotes(b) {
		s.Claims, err = fromWireClaims(w.Paxos)
	}
	if err != nil {
		return State{}, fmt.Errorf("ipam: decode state: %w", err)
	}
	return s, nil
}

// hasEmptyVotes tells present from absent, for a message whose map of votes is empty if it is there.
func (g *Gob) hasEmptyVotes(b []byte) bool {
	var w struct {
		Now   int64 // something to have in common with a state of no votes
		Paxos *map[wireVoter]wireClaim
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
	w := &wireRing{Start: r.Range.Start.Uint64(), End: r.Range.End.Uint64(), Peer: uint64(copyOf)}
	w.Entries = make([]wireToken, len(r.Tokens))
	for i, t := range r.Tokens {
		w.Entries[i] = wireToken{t.At.Uint64(), uint64(t.Peer), uint64(t.Version), t.Free}
	}
	w.Seeds = toWireNames(r.Seeds)
	return w
}

func fromWireRing(w *wireRing) (*ring.Ring, error) {
	if w.Start > math.MaxUint32 || w.End > math.MaxUint32 {
		return nil, errNumber
	}
	r := ring.New(addr.Range{Start: addr.From64(w.Start), End: addr.From64(w.End)})
	r.Tokens = make([]ring.Token, len(w.Entries))
	for i, e := range w.Entries {
		name, err := peer.FromUint64(e.Peer)
		if err != nil {
			return nil, err
		}
		if e.Token > math.MaxUint32 || e.Version > math.MaxUint32 || e.Free > math.MaxUint32 {
			return nil, errNumber
		}
		r.Tokens[i] = ring.Token{At: addr.From64(e.Token), Peer: name, Version: uint32(e.Version), Free: e.Free}
	}
	if len(w.Seeds) > maxSeeds {
		return nil, errTooMany
	}
	var err error
	r.Seeds, err = fromWireNames(w.Seeds)
	return r, err
}

func toWireNames(list []peer.Name) (w []uint64) {
	for _, p := range list {
		w = append(w, uint64(p))
	}
	return w
}

func fromWireNames(list []uint64) ([]peer.Name, error) {
	if len(list) == 0 {
		return nil, nil
	}
	names := make([]peer.Name, len(list))
	for i, n := range list {
		var err error
		if names[i], err = peer.FromUint64(n); err != nil {
			return nil, err
		}
	}
	return names, nil
}

func fromWireProposal(round, epochs uint64, dying []uint64) (reclaim.Proposal, error) {
	names, err := fromWireNames(dying)
	x := reclaim.Proposal{Round: round, Epochs: epochs, Peers: names}
	if err == nil {
		err = x.Check()
	}
	return x, err
}

func toWireDelays(delays map[peer.Name]time.Duration) map[uint64]uint64 {
	if len(delays) == 0 {
		return nil
	}
	w := make(map[uint64]uint64, len(delays))
	for p, d := range delays {
		w[uint64(p)] = uint64(d / time.Second)
	}
	return w
}

// fromWireDelays leaves out what makes no sense.
func fromWireDelays(w map[uint64]uint64) map[peer.Name]time.Duration {
	if len(w) == 0 {
		return nil
	}
	delays := make(map[peer.Name]time.Duration, len(w))
	for n, s := range w {
		if p, err := peer.FromUint64(n); err == nil && s > 0 && s < math.MaxInt64/uint64(time.Second) {
			delays[p] = time.Duration(s) * time.Second
		}
	}
	return delays
}

// toWireAge returns the age of a contact at the time of s, plus 1.
func toWireAge(s State) uint64 {
	if s.Contact.IsZero() {
		return 0
	}
	return uint64(max(s.Now-s.Contact.Unix(), 0)) + 1
}

func toWireLocks(promises map[peer.Name]reclaim.Proposal) (w []wireLock) {
	for _, p := range slices.Sorted(maps.Keys(promises)) {
		x := promises[p]
		w = append(w, wireLock{uint64(p), x.Round, x.Epochs, toWireNames(x.Peers)})
	}
	return w
}

func fromWireLocks(w []wireLock) (map[peer.Name]reclaim.Proposal, error) {
	if len(w) == 0 {
		return nil, nil
	}
	if len(w) > reclaim.MaxPromises {
		return nil, errTooMany
	}
	promises := make(map[peer.Name]reclaim.Proposal)
	for _, x := range w {
		p, err := peer.FromUint64(x.Proposer)
		if err != nil {
			return nil, err
		}
		if promises[p], err = fromWireProposal(x.Round, x.Epochs, x.Dying); err != nil {
			return nil, err
		}
	}
	return promises, nil
}

func toWireVoter(v paxos.Voter) wireVoter { return wireVoter{uint64(v.Name), uint64(v.UID)} }

func fromWireVoter(w wireVoter) paxos.Voter {
	return paxos.Voter{Name: peer.Name(w.Name), UID: peer.UID(w.UID)}
}

func toWireID(id paxos.ID) wireID { return wireID{id.Round, toWireVoter(id.Proposer)} }

func fromWireID(w wireID) paxos.ID {
	return paxos.ID{Round: w.Round, Proposer: fromWireVoter(w.Proposer)}
}

func toWireClaims(claims paxos.Claims) map[wireVoter]wireClaim {
	if claims == nil {
		return nil
	}
	w := make(map[wireVoter]wireClaim, len(claims))
	for v, c := range claims {
		wc := wireClaim{Promise: toWireID(c.Promise), Accepted: toWireID(c.Accepted)}
		wc.AcceptedVal.Value = toWireNames(c.Value.Peers)
		wc.AcceptedVal.Origin = toWireID(c.Value.Origin)
		w[toWireVoter(v)] = wc
	}
	return w
}

func fromWireClaims(w map[wireVoter]wireClaim) (paxos.Claims, error) {
	claims := make(paxos.Claims, len(w))
	for v, wc := range w {
		if _, err := peer.FromUint64(v.Name); err != nil {
			return nil, err
		}
		names, err := fromWireNames(wc.AcceptedVal.Value)
		if err != nil {
			return nil, err
		}
		claims[fromWireVoter(v)] = paxos.Claim{
			Promise:  fromWireID(wc.Promise),
			Accepted: fromWireID(wc.Accepted),
			Value:    paxos.Value{Peers: names, Origin: fromWireID(wc.AcceptedVal.Origin)},
		}
	}
	return claims, nil
}

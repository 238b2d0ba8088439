package wire

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/mesh/peer"
)

// wireSaved is a SavedState as gob stores it. The field names of these types are part of the file
// format, so some differ from the names in SavedState.
type wireSaved struct {
	Peer      peer.Name
	Universe  string
	Ring      *wireRing
	Voter     paxos.Voter
	Paxos     map[paxos.Voter]wireClaim
	Ring6     []byte               // an IPv6 ring, encoded as in compact.go
	Contact   int64                // Unix seconds
	Reclaim   map[peer.Name]uint64 // Delays
	Round     uint64
	Locks     []wireLock // Promises
	Doubts    []string   // Unverified
	Lapsed    bool       // CutOff
	Lost      []wireHolding
	Disputes  []wireDispute
	Nicknames map[peer.Name]string
	Former    []*wireRing
	Roster    []byte // see roster.go
	Stale     bool
	Freed     []wireFreed
	Aside     []byte // see aside.go
	Unnamed   bool
	Absentees []wireAbsentee
	Delayed   []string
}

// wireFreed is a Freed. Age is in seconds.
type wireFreed struct {
	Addr string
	Age  uint32
}

type wireHolding struct{ Owner, Addr string }

// wireDispute is a conflict.Dispute. Since is in Unix seconds, and Rival is the field Theirs.
type wireDispute struct {
	Since       int64
	Kind        uint8
	Rival, Ours wireDisputedToken
	Lost        []wireLoss
}

// wireDisputedToken is a ring.Token in a dispute.
type wireDisputedToken struct {
	At                  wireAddr
	Peer, Version, Free uint64
}

// wireLoss is a ring.Loss.
type wireLoss struct {
	Start, End wireAddr
	To         uint64
}

// wireAddr holds the high and the low 64 bits of an address, or of the end of a range.
type wireAddr struct{ Hi, Lo uint64 }

// SavedState is everything that the allocator stores, except for the allocated addresses.
type SavedState struct {
	Peer       peer.Name
	Universe   netip.Prefix
	Ring       *ring.Ring // nil before the bootstrap
	Voter      paxos.Voter
	Claims     paxos.Claims                // nil unless a vote is in progress
	Contact    time.Time                   // the last contact with a majority, in whole seconds
	Delays     map[peer.Name]time.Duration // the reclaim delays of other peers
	Round      uint64                      // the round of our last reclaim proposal
	Promises   map[peer.Name]Proposal
	Unverified []netip.Addr // allocated addresses that may no longer be ours
	CutOff     bool
	Stale      bool      // the store was lost or restored from a backup, and has not been verified since
	Lost       []Holding // allocations that were lost during an absence
	Disputes   conflict.Disputes
	Nicknames  map[peer.Name]string // of the other owners in Ring; nil if empty
	Former     []*ring.Ring         // as in [State]; only for IPv4
	Roster     *roster.State        // may be nil; it has only the roles of other peers while reclaiming is disabled
	Freed      []Freed              // the recently freed addresses of small subnets
	Delayed    []netip.Addr         // the freed addresses whose reuse is delayed, oldest first
	Absentees  []Absentee           // in the order of names
	Aside      []Aside              // oldest first
	Unnamed    bool                 // an allocator without a bus has made Peer up, and no other peer knows that name
}

// Freed is an address that its owner has freed.
type Freed struct {
	Addr netip.Prefix  // with the prefix length of its subnet
	Age  time.Duration // for how long the allocator has run since, in whole seconds
}

// Holding is an address that is allocated to an owner.
type Holding struct {
	Owner string
	Addr  netip.Prefix
}

// EncodeSaved returns s as it is stored.
func EncodeSaved(s SavedState) []byte {
	w := wireSaved{
		Peer:     s.Peer,
		Universe: s.Universe.String(),
		Voter:    s.Voter,
		Paxos:    toWireClaims(s.Claims),
		Roster:   encodeRoster(s.Roster),
		Lost:     toWireHoldings(s.Lost),
		Aside:    EncodeAside(s.Aside),
		Unnamed:  s.Unnamed,
	}
	switch {
	case s.Ring == nil:
	case s.Universe.Addr().Is4():
		w.Ring = toWireRing(s.Ring, s.Peer)
	default:
		w.Ring6 = appendRing(nil, s.Ring, s.Peer)
	}
	if !s.Contact.IsZero() {
		w.Contact = s.Contact.Unix()
	}
	w.Reclaim, w.Round, w.Locks = toWireDelays(s.Delays), s.Round, toWireLocks(s.Promises)
	w.Doubts = toWireAddrs(s.Unverified)
	w.Delayed = toWireAddrs(s.Delayed)
	w.Lapsed = s.CutOff
	w.Stale = s.Stale
	w.Absentees = toWireAbsentees(s.Absentees)
	for _, f := range s.Freed {
		w.Freed = append(w.Freed, wireFreed{f.Addr.String(), uint32(f.Age / time.Second)})
	}
	w.Disputes, w.Nicknames = toWireDisputes(s.Disputes), s.Nicknames
	if s.Universe.Addr().Is4() {
		w.Former = toWireFormer(s.Former)
	}
	return EncodeGob(w)
}

// DecodeSaved is the inverse of [EncodeSaved]. Any error means that the store is damaged.
func DecodeSaved(b []byte) (SavedState, error) {
	w := wireSaved{Paxos: map[paxos.Voter]wireClaim{}, Reclaim: map[peer.Name]uint64{}, Nicknames: map[peer.Name]string{}}
	if err := DecodeGob(b, &w); err != nil {
		return SavedState{}, fmt.Errorf("state: %w", err)
	}
	s := SavedState{Peer: w.Peer, Voter: w.Voter, Unnamed: w.Unnamed}
	var err error
	if s.Universe, err = netip.ParsePrefix(w.Universe); err != nil {
		return SavedState{}, fmt.Errorf("universe: %w", err)
	}
	if w.Ring != nil && len(w.Ring.Entries) > 0 {
		s.Ring, err = fromWireRing(w.Ring)
	} else if len(w.Ring6) > 0 {
		d := reader{cursor.New(w.Ring6)}
		s.Ring, _ = d.ring()
		err = d.end("ring")
	}
	if err == nil && s.Ring != nil {
		err = s.Ring.Check()
	}
	if err != nil {
		return SavedState{}, fmt.Errorf("ring: %w", err)
	}
	if w.Contact != 0 {
		s.Contact = time.Unix(w.Contact, 0)
	}
	s.Delays, s.Round = fromWireDelays(w.Reclaim), w.Round
	if s.Promises, err = fromWireLocks(w.Locks); err != nil {
		return SavedState{}, fmt.Errorf("locks: %w", err)
	}
	if s.Unverified, err = fromWireAddrs(w.Doubts); err != nil {
		return SavedState{}, fmt.Errorf("doubts: %w", err)
	}
	if s.Delayed, err = fromWireAddrs(w.Delayed); err != nil {
		return SavedState{}, fmt.Errorf("delayed: %w", err)
	}
	s.CutOff, s.Former = w.Lapsed, fromWireFormer(w.Former)
	s.Stale = w.Stale
	if len(w.Nicknames) > 0 {
		s.Nicknames = w.Nicknames
	}
	if s.Lost, err = fromWireHoldings(w.Lost); err != nil {
		return SavedState{}, fmt.Errorf("lost: %w", err)
	}
	if s.Aside, err = DecodeAside(w.Aside); err != nil {
		return SavedState{}, err
	}
	for _, f := range w.Freed {
		p, err := netip.ParsePrefix(f.Addr)
		if err != nil {
			return SavedState{}, fmt.Errorf("freed: %w", err)
		}
		s.Freed = append(s.Freed, Freed{p, time.Duration(f.Age) * time.Second})
	}
	if s.Absentees, err = fromWireAbsentees(w.Absentees); err != nil {
		return SavedState{}, err
	}
	if s.Disputes, err = fromWireDisputes(w.Disputes, addr.FromPrefix(s.Universe)); err != nil {
		return SavedState{}, fmt.Errorf("disputes: %w", err)
	}
	if s.Roster, err = decodeRoster(w.Roster); err != nil {
		return SavedState{}, err
	}
	if len(w.Paxos) > 0 {
		if s.Claims, err = fromWireClaims(w.Paxos); err != nil {
			return SavedState{}, fmt.Errorf("votes: %w", err)
		}
	}
	return s, nil
}

func toWireAddrs(list []netip.Addr) (stored []string) {
	for _, a := range list {
		stored = append(stored, a.String())
	}
	return stored
}

func fromWireAddrs(stored []string) (list []netip.Addr, err error) {
	for _, text := range stored {
		a, err := netip.ParseAddr(text)
		if err != nil {
			return nil, err
		}
		list = append(list, a)
	}
	return list, nil
}

func toWireDisputes(disputes conflict.Disputes) (w []wireDispute) {
	for _, at := range slices.SortedFunc(maps.Keys(disputes), addr.Addr.Compare) {
		d := disputes[at]
		x := wireDispute{
			Since: d.Since.Unix(), Kind: uint8(d.Kind),
			Rival: toWireDisputedToken(d.Theirs), Ours: toWireDisputedToken(d.Ours),
		}
		for _, l := range d.Lost {
			x.Lost = append(x.Lost, wireLoss{toWireAddr(l.Start), toWireAddr(l.End), uint64(l.To)})
		}
		w = append(w, x)
	}
	return w
}

func fromWireDisputes(w []wireDispute, universe addr.Range) (conflict.Disputes, error) {
	if len(w) == 0 {
		return nil, nil
	}
	disputes := make(conflict.Disputes, len(w))
	for _, x := range w {
		d := &conflict.Dispute{Since: time.Unix(x.Since, 0)}
		d.Kind = ring.Kind(x.Kind)
		var err error
		if d.Theirs, err = fromWireDisputedToken(x.Rival, universe); err != nil {
			return nil, err
		}
		if d.Ours, err = fromWireDisputedToken(x.Ours, universe); err != nil {
			return nil, err
		}
		for _, y := range x.Lost {
			l := ring.Loss{Range: addr.Range{Start: fromWireAddr(y.Start), End: fromWireAddr(y.End)}}
			if l.To, err = peer.FromUint64(y.To); err != nil {
				return nil, err
			}
			if l.Empty() || !universe.Covers(l.Range) {
				return nil, fmt.Errorf("%w: %v", errOutside, l.Range)
			}
			d.Lost = append(d.Lost, l)
		}
		disputes[d.Ours.At] = d
	}
	return disputes, nil
}

var errOutside = errors.New("not in the range of the ring")

func toWireDisputedToken(t ring.Token) wireDisputedToken {
	return wireDisputedToken{toWireAddr(t.At), uint64(t.Peer), uint64(t.Version), t.Free}
}

func fromWireDisputedToken(w wireDisputedToken, universe addr.Range) (ring.Token, error) {
	p, err := peer.FromUint64(w.Peer)
	t := ring.Token{At: fromWireAddr(w.At), Peer: p, Version: uint32(w.Version), Free: w.Free}
	if err == nil && !universe.Contains(t.At) {
		err = fmt.Errorf("%w: %v", errOutside, t.At)
	}
	return t, err
}

func toWireAddr(a addr.Addr) wireAddr { return wireAddr{a.Words()[0], a.Words()[1]} }

func fromWireAddr(w wireAddr) addr.Addr { return addr.FromWords([2]uint64{w.Hi, w.Lo}) }

// EncodeRing returns a ring as Weave Net 2.8 stores it, with the name of the peer whose copy it is.
func EncodeRing(r *ring.Ring, copyOf peer.Name) []byte { return EncodeGob(toWireRing(r, copyOf)) }

// DecodeRing reads a ring that Weave Net 2.8 has stored, and checks it.
func DecodeRing(b []byte) (*ring.Ring, error) {
	var w wireRing
	if err := DecodeGob(b, &w); err != nil {
		return nil, err
	}
	r, err := fromWireRing(&w)
	if err == nil {
		err = r.Check()
	}
	return r, err
}

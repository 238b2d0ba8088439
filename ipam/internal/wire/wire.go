// Package wire encodes what allocators send and store.
//
// There are two codecs: [Gob] is the one of Weave Net 2.8, for IPv4; [Compact] is for IPv6, which Weave Net does not have.
package wire

import (
	"errors"
	"net/netip"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/reclaim"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// Tags of unicast messages.
const (
	TagRequest = 0 // body: a range that is asked for
	TagUpdate  = 1 // body: a state
	TagDenied  = 2 // body: a range that is not given
)

// maxSeeds is how many seeds a ring may have: no vote has more.
const maxSeeds = paxos.MaxVoters

var (
	errTooMany = errors.New("too many names")
	errTooLong = errors.New("message too long")
	errNumber  = errors.New("number out of range")
)

// State is what a peer gossips.
type State struct {
	Now       int64 // Unix seconds, by the sender's clock
	Nicknames map[peer.Name]string
	Claims    paxos.Claims                // nil: the sender does not vote
	Ring      *ring.Ring                  // nil: the sender has none
	CopyOf    peer.Name                   // the peer whose copy of the ring this is; 0 if it does not say
	Merges    bool                        // the sender changes over to a better ring; only with a ring
	Delays    map[peer.Name]time.Duration // the known reclaim delays
	Reclaim   reclaim.Announcement
	Contact   time.Time // when the sender last reached a majority; zero: not told; only of a state to be sent
	Age       uint64    // seconds since Contact, plus 1; 0: not told; only of a received state
	Subnets   []Subnet  // only in [Gob]; earlier releases reject any addition to [Compact]
	Joining   Joining   // only in [Gob], and only without a ring; zero if the sender does not say

	// Former lists the rings over other universes whose owners the sender waits for. It is only in [Gob].
	Former []*ring.Ring
}

// IsQuery reports whether s only asks for the receiver's state. A peer's real state has at least its own
// nickname.
func (s State) IsQuery() bool {
	return s.Ring == nil && s.Claims == nil && len(s.Nicknames) == 0 && s.Joining.Peer == 0
}

// Joining identifies the sender of a state without a ring, and the universe that it is configured with.
type Joining struct {
	Peer     peer.Name
	Universe addr.Range
}

// Subnet is a subnet in which some peer allocates addresses.
type Subnet struct {
	Prefix  netip.Prefix
	Expires int64 // Unix seconds, by the sender's clock
}

// Codec is an encoding of messages.
type Codec interface {
	EncodeState(State) []byte
	DecodeState([]byte) (State, error)
	EncodeRange(addr.Range) []byte
	DecodeRange([]byte) (addr.Range, error)
}

// Unicast returns a unicast message.
func Unicast(tag byte, body []byte) []byte {
	return append(append(make([]byte, 0, 1+len(body)), tag), body...)
}

// Package wire encodes the allocator's messages and its stored state.
//
// There are two codecs for messages. [Gob] is the encoding of Weave Net 2.8, and is used for IPv4.
// [Compact] is used for IPv6, which Weave Net does not support.
package wire

import (
	"errors"
	"net/netip"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/mesh/peer"
)

// Tags of unicast messages.
const (
	TagRequest = 0 // body: the requested range
	TagUpdate  = 1 // body: a state
	TagDenied  = 2 // body: the range of a denied request
)

// maxSeeds limits the seeds of a ring to the largest number that a vote can produce.
const maxSeeds = paxos.MaxVoters

var (
	errTooMany = errors.New("too many names")
	errTooLong = errors.New("message too long")
	errNumber  = errors.New("number out of range")
)

// State is the content of a gossip message.
type State struct {
	Now       int64 // Unix seconds, by the sender's clock
	Nicknames map[peer.Name]string
	Claims    paxos.Claims                // nil if the sender does not vote
	Ring      *ring.Ring                  // nil if the sender has no ring
	CopyOf    peer.Name                   // the peer whose copy of the ring this is; 0 if unknown
	Merges    bool                        // the sender supports switching to a better ring; only with a ring
	Delays    map[peer.Name]time.Duration // the known reclaim delays
	Reclaim   Announcement
	Contact   time.Time // for encoding: the sender's last contact with a majority; zero to omit it
	Age       uint64    // after decoding: the seconds since that contact, plus 1; 0 if omitted
	Subnets   []Subnet  // only in [Gob]; a decoder of [Compact] rejects any addition
	Joining   Joining   // only in [Gob], and only without a ring; zero if the sender does not say

	// Roster is nil if the sender runs Weave Net, or does not reclaim.
	Roster *roster.State

	// Standing is set only with a ring, and is only in [Gob].
	Standing conflict.Standing

	// Former lists the rings over other universes whose owners the sender waits for. It is only in [Gob].
	Former []*ring.Ring

	// Runs lists the running peers that are known to accept patches, with their UIDs. It is only in [Gob].
	Runs map[peer.Name]peer.UID
	// Patches is set in a message that has only some changes of the sender's ring. Such a message has no
	// other fields than Now and the contact. It is only in [Gob].
	Patches *Patches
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

// Unicast returns a unicast message, which is a tag followed by a body.
func Unicast(tag byte, body []byte) []byte {
	return append(append(make([]byte, 0, 1+len(body)), tag), body...)
}

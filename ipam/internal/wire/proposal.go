package wire

import (
	"errors"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// Up to release 0.9, peers without a roster reclaimed ranges by exchanging proposals and promises. Stores
// and the messages of 0.9 can still contain both; see promises.go in package ipam.

const (
	// MaxProposed is how many peers a proposal may name.
	MaxProposed = 1 << 12
	// maxPromises limits the number of promises in a state.
	maxPromises = 1 << 12
)

var errOrder = errors.New("names are not ascending")

// A Proposal asks the other peers to agree that the proposer may take the ranges of Peers.
type Proposal struct {
	Round  uint64      // increases with each proposal of a peer, even across restarts
	Epochs uint64      // the number of epochs by which the tokens advance
	Peers  []peer.Name // ascending; empty if nothing is proposed
}

// check validates a proposal that was received or loaded from the store.
func (x Proposal) check() error {
	if len(x.Peers) > MaxProposed {
		return errTooMany
	}

	for i := 1; i < len(x.Peers); i++ {
		if x.Peers[i-1] >= x.Peers[i] {
			return errOrder
		}
	}
	return nil
}

// An Announcement holds a peer's proposal and its promises.
type Announcement struct {
	Proposal                        // the peer's own proposal
	Promises map[peer.Name]Proposal // the proposals that the peer has agreed to, by proposer
}

// Includes reports whether the announcing peer has proposed, or has agreed, to reclaim the ranges of p.
func (a Announcement) Includes(p peer.Name) bool {
	if slices.Contains(a.Peers, p) {
		return true
	}

	for _, x := range a.Promises {
		if slices.Contains(x.Peers, p) {
			return true
		}
	}
	return false
}

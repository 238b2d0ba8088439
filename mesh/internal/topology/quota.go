package topology

import "github.com/overweave/overweave/mesh/peer"

// The topology is bounded, and a neighbour that invents peers must not displace real peers. Entries
// that exceed a limit are dropped, but the connection stays open, because the neighbour may only have
// forwarded them. Once there is room again, anti-entropy fetches the dropped entries.
const (
	// OpenPeers is the size up to which every reported peer is accepted, even a peer that appears only
	// in another peer's connection list.
	OpenPeers = MaxPeers / 2
	// peersPerNeighbour is how many peers beyond OpenPeers may be known from a single neighbour only.
	peersPerNeighbour = MaxPeers / 16
	// reservedPeers is the room kept for peers that connect directly.
	reservedPeers = MaxPeers / 16
	// maxListBytes limits the total size of all connection lists. Lists of up to shortList bytes, which
	// is enough for 300 connections, are exempt.
	maxListBytes = 64 << 20
	shortList    = 4 << 10
)

// quota tracks which neighbour reported each peer beyond OpenPeers.
type quota struct {
	soleReporter map[peer.Name]peer.Name // for each such peer, the only neighbour that reported it
	count        map[peer.Name]int       // for each neighbour, its number of peers in soleReporter
}

// longBytes returns how many bytes of the entry count against maxListBytes.
func (e *Entry) longBytes() int {
	if size := len(e.Conns) + len(e.Details); size > shortList {
		return size
	}
	return 0
}

// heard records that from has reported a peer. A peer that two neighbours report counts against
// neither.
func (r *quota) heard(name, from peer.Name) {
	if first, alone := r.soleReporter[name]; alone && first != from {
		r.gone(name)
	}
}

// gone stops counting a peer against its reporter.
func (r *quota) gone(name peer.Name) {
	first, alone := r.soleReporter[name]
	if !alone {
		return
	}
	delete(r.soleReporter, name)
	r.count[first]--
	if r.count[first] == 0 {
		delete(r.count, first)
	}
}

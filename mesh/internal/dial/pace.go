package dial

import (
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
)

// A pacer holds back discovery while the topology is in flux.
//
// Every new connection is an update that all peers must process. While a mesh is forming, these
// updates would delay the entries that are still spreading, and peers that know only their part of the
// mesh would connect among themselves and have to add shortcuts later. An overloaded mesh would never
// settle: outdated entries make paths look long, and the shortcuts cause further updates.
type pacer struct {
	updates   int       // topology.Updates when churn was last seen
	churnAt   time.Time // when that was
	heldSince time.Time // zero unless discovery is being held back
}

// A flux describes how the topology has been changing.
type flux struct {
	resizedAt time.Time     // when a peer last joined or left
	sparse    bool          // the mesh is too large for all peers to connect to each other
	allowance time.Duration // see Config.Allowance
}

// churnShare is the share of the entries, one in so many, whose change counts as churn.
const churnShare = 16

// allow returns how many of the wanted attempts may start now. If it holds any back, it also returns
// when to ask again.
func (p *pacer) allow(wanted int, topo *topology.Topology, f flux, now time.Time) (allowed int, again time.Time) {
	// The local peer's own round of attempts changes two entries per connection, which is not churn.
	if f.sparse && topo.Updates()-p.updates > topo.Size()/churnShare+2*maxLimitedAttempts {
		p.updates, p.churnAt = topo.Updates(), now
	}
	calm := p.churnAt.Add(passInterval(topo.Size()) + f.allowance)
	// An entry may also be missing for good, so missing entries count only while peers keep arriving.
	if complete := f.resizedAt.Add(settleTime + f.allowance); topo.Incomplete() && complete.After(calm) {
		calm = complete
	}
	hold := maxHold + f.allowance
	if spread := topo.SpreadingUntil().Add(f.allowance); spread.After(now) {
		hold += time.Duration(topo.Size()) * holdPerPeer
		if spread.After(calm) {
			calm = spread
		}
	}
	if !calm.After(now) {
		p.heldSince = time.Time{}
		return wanted, time.Time{}
	}
	if p.heldSince.IsZero() {
		p.heldSince = now
	}
	// Entries take very long to pass through a chain of peers, and a mesh may never be calm.
	if limit := p.heldSince.Add(hold); limit.After(now) {
		if limit.Before(calm) {
			return 0, limit
		}
		return 0, calm
	}
	p.heldSince = now
	return 1, calm
}

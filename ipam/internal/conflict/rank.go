package conflict

import (
	"cmp"
	"math"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// Standing is a peer's evidence that its ring is still in use. The zero value describes a peer that shares
// the ring with running peers, and also any Weave Net peer. A peer that knows of kept workloads
// sets neither Idle nor Expired.
type Standing struct {
	// Tentative is set if the peer has been on its own, so that its cluster may no longer exist. The other
	// fields are zero otherwise.
	Tentative bool
	// Idle is set if no workload of the peer has an address.
	Idle bool
	// Stored is when a previous run last had contact with a majority, in Unix seconds. It is 0 if the
	// current run has shared the ring.
	Stored int64
	// Expired is set if Stored lay more than the reclaim delay in the past when the peer started.
	Expired bool
}

// Dormant reports whether the peer has found the ring in its store, and has no sign that the cluster
// still exists. Workloads are no such sign after a long absence, because they restart with their host.
func (s Standing) Dormant() bool { return s.Stored != 0 && (s.Idle || s.Expired) }

// compare returns a positive number if s is better evidence than other that a ring is in use.
func (s Standing) compare(other Standing) int {
	return cmp.Or(
		compareBool(!s.Idle, !other.Idle),
		cmp.Compare(cmp.Or(s.Stored, math.MaxInt64), cmp.Or(other.Stored, math.MaxInt64)),
	)
}

// A rank holds the facts by which a ring is compared with another ring.
type rank struct {
	ring   *ring.Ring
	unused bool

	hosts  int      // the reachable hosts that have the ring
	active int      // how many of them are not dormant
	best   Standing // the best standing among them

	majority bool // most of the ring's voters are reachable and have the ring
}

// add counts a reachable host that has the ring.
func (r *rank) add(s Standing) {
	if r.hosts == 0 || s.compare(r.best) > 0 {
		r.best = s
	}

	r.hosts++
	if !s.Dormant() {
		r.active++
	}
}

// live reports whether the ring belongs to a running cluster.
func (r rank) live() bool { return r.active >= 2 }

// mostlyPresent reports whether most of the ring's hosts or most of its voters are reachable and have the
// ring. The voters matter because vanished workers own ranges until they are reclaimed.
func (r rank) mostlyPresent() bool { return r.majority || 2*r.hosts > len(hostsOf(r.ring)) }

// outnumbers reports whether r has at least twice as many running hosts as other. A smaller lead could
// be an artifact of the topology, on which the peers of two large clusters do not agree at once.
func (r rank) outnumbers(other rank) bool { return r.active >= 2*other.active }

// abandoned reports whether the ring was merely found in the stores of a few of its hosts, while another
// ring has workloads.
func (r rank) abandoned(other rank) bool {
	if r.active > 0 || other.best.Idle {
		return false
	}

	// If one of the ring's own hosts has created the other ring, that host was reinstalled.
	if slices.ContainsFunc(other.ring.Seeds, r.ring.HasOwner) {
		return false
	}

	// A single host may hold the last vote only because it was the last to be shut down.
	if r.hosts < 2 {
		return r.best.Idle || len(hostsOf(r.ring)) > 1
	}
	return !r.mostlyPresent()
}

// beats reports whether r wins against other. mixed says that some peer does not apply rule 4.
// The first difference decides:
//
//  1. A ring that a reachable host has beats a ring of absent hosts.
//  2. A ring in use beats an [Unused] ring.
//  3. The ring of a running cluster beats the ring of a single host.
//  4. Between running clusters, a ring wins if it is mostly present, and then if it outnumbers the other
//     ring. This rule does not apply if mixed is set, because the peers of one cluster could then disagree.
//  5. Between single hosts, an abandoned ring loses, then a [Private] ring, and then the worse [Standing].
//  6. The ring with more seeds wins, and then the lower list of seeds.
func (r rank) beats(other rank, mixed bool) bool {
	order := cmp.Or(
		compareBool(r.hosts > 0, other.hosts > 0),
		compareBool(!r.unused, !other.unused),
		compareBool(r.live(), other.live()),
	)

	switch {
	case !r.live():
		order = cmp.Or(
			order,
			compareBool(!r.abandoned(other), !other.abandoned(r)),
			compareBool(!Private(r.ring), !Private(other.ring)),
			r.best.compare(other.best),
		)
	case !mixed:
		order = cmp.Or(
			order,
			compareBool(r.mostlyPresent(), other.mostlyPresent()),
			compareBool(r.outnumbers(other), other.outnumbers(r)),
		)
	}

	if order != 0 {
		return order > 0
	}
	return better(r.ring.Seeds, other.ring.Seeds)
}

// complete returns the rank that the ring would have if all of its hosts were running.
func (r rank) complete() rank {
	hosts := max(len(hostsOf(r.ring)), r.hosts, 2)
	return rank{ring: r.ring, hosts: hosts, active: hosts, majority: true}
}

// better reports whether a ring with the seeds a wins against a ring with the seeds b.
func better(a, b []peer.Name) bool {
	if len(a) != len(b) {
		return len(a) > len(b)
	}
	return slices.Compare(a, b) < 0
}

// Unused reports whether a ring has a single seed that still owns all ranges, and whether its
// tokens show no address in use.
func Unused(r *ring.Ring) bool {
	_, sole := r.SoleOwner()
	return sole && !r.InUse()
}

// Private reports whether a ring shows no trace of any host other than its single seed.
func Private(r *ring.Ring) bool {
	return len(r.Seeds) == 1 && slices.Equal(hostsOf(r), r.Seeds) && !slices.ContainsFunc(r.Tokens, ring.Token.Reclaimed)
}

// hostsOf lists the owners of a ring in ascending order, except for those that have only single addresses,
// as stations do.
func hostsOf(r *ring.Ring) (hosts []peer.Name) {
	for _, x := range r.Ranges() {
		if x.Range != addr.Single(x.Start) {
			hosts = append(hosts, x.Peer)
		}
	}

	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

package simulation

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/problem"
)

// A Cause says why an address has two owners.
type Cause string

const (
	restored     Cause = "a disk was restored from a backup"
	wiped        Cause = "a disk was wiped"
	removedPeer  Cause = "a host returned after rmpeer"
	reclaimed    Cause = "a host returned after the reclaim delay"
	sharedSubnet Cause = "a network was created on addresses in use"
	forcedCopy   Cause = "a guest was forced away from a running host, and one copy was detached"
	unexplained  Cause = "unexplained"
)

// A mishap is an event after which the cluster may not know all addresses of some hosts.
type mishap struct {
	at    time.Time
	cause Cause
	hosts []*host
}

func (r *recovery) noteMishap(cause Cause, hosts ...*host) {
	r.mishaps = append(r.mishaps, mishap{time.Now(), cause, hosts})
}

// A holder is a workload, or an interface of a host, with one of its addresses.
type holder struct {
	addr               netip.Addr
	id                 string
	network, networkID string
	host               *host // nil for a movable guest, whose copies are one holder
}

func (h holder) String() string {
	if h.host == nil {
		return h.id
	}
	return h.id + " on " + h.host.Name
}

// observeAddresses returns the holders on the running hosts. A container that has exited holds
// nothing, because it gets its address back only if that is still free.
func (r *recovery) observeAddresses() (holders []holder) {
	for _, h := range r.hosts {
		n := h.Node()
		if n == nil {
			continue
		}

		for _, w := range append(n.Workloads(), n.HostInterfaces()...) {
			if len(w.Addresses) == 0 || (w.Unplugged && !w.Keep) {
				continue
			}

			found := holder{addr: w.Addresses[0].Addr(), id: w.ID, network: w.Network, networkID: w.NetworkID}
			if !w.Movable {
				found.host = h
			}
			if r.firstSeen[found].IsZero() {
				r.firstSeen[found] = time.Now()
			}
			holders = append(holders, found)
		}
	}
	return holders
}

// currentDuplicates returns the pairs of holders that have the same address, the older holder first.
func (r *recovery) currentDuplicates() (pairs [][2]holder) {
	holders := r.observeAddresses()
	slices.SortStableFunc(holders, func(a, b holder) int { return r.firstSeen[a].Compare(r.firstSeen[b]) })

	for i, older := range holders {
		for _, newer := range holders[i+1:] {
			if older.addr == newer.addr && older != newer {
				pairs = append(pairs, [2]holder{older, newer})
			}
		}
	}
	return pairs
}

// pauseLimit is longer than an allocator pauses after it has found its own store outdated.
const pauseLimit = 15 * time.Minute

func (r *recovery) checkDuplicates() {
	// A paused allocator does not tell other hosts which addresses it has. The pause is a listed problem.
	isPaused := func(h *host) bool { return h.Node().Parts().IPAM.Status().DuplicateName }
	for began := time.Now(); time.Since(began) < pauseLimit; time.Sleep(10 * time.Second) {
		if !slices.ContainsFunc(r.hosts, isPaused) || len(r.unlistedDuplicates()) == 0 {
			break
		}
	}

	r.await("each duplicate address is a listed problem", r.unlistedDuplicates)
	r.countDuplicates()
}

func (r *recovery) unlistedDuplicates() (list []string) {
	pairs := r.currentDuplicates()
	if len(pairs) == 0 {
		return nil
	}

	var problems []problem.Problem
	for _, h := range r.hosts {
		problems = append(problems, h.Node().Status().ProblemDetails...)
	}

	for _, pair := range pairs {
		if !slices.ContainsFunc(problems, func(p problem.Problem) bool { return reports(p, pair) }) {
			list = append(list, fmt.Sprintf("%s belongs to %s and to %s, and the problems are %q", pair[0].addr, pair[0], pair[1], problems))
		}
	}
	return list
}

// reports says whether a problem names a duplicate address, or the overlap of its two networks.
func reports(p problem.Problem, pair [2]holder) bool {
	a, b := pair[0], pair[1]
	switch p.Code {
	case problem.AddressConflict, problem.AddressOutdated:
		return p.Subject == a.addr.String()
	case problem.NetworkLost:
		return a.networkID != b.networkID && (p.Subject == a.id || p.Subject == b.id)
	case problem.NetworkConflict:
		return a.networkID != b.networkID && slices.Contains([]string{a.network, a.networkID, b.network, b.networkID}, p.Subject)
	}
	return false
}

// countDuplicates notes the cause of each new duplicate.
func (r *recovery) countDuplicates() {
	for _, pair := range r.currentDuplicates() {
		if r.duplicates[pair] != "" {
			continue
		}

		cause := r.causeOf(pair[0], pair[1])
		if cause == unexplained && slices.ContainsFunc(pair[:], r.isDetachedCopy) {
			cause = forcedCopy
		}

		r.duplicates[pair] = cause
		if cause == unexplained {
			r.history.violate(time.Now(), "no address has two owners without a cause", "%s belongs to %s and to %s", pair[0].addr, pair[0], pair[1])
		}
	}
}

// isDetachedCopy reports whether a user has forced a guest across a partition, and has freed its address by
// detaching one of the two copies. See "Resuming elsewhere" in docs/guides/moving.md.
func (r *recovery) isDetachedCopy(h holder) bool { return r.forcedApart[h.id] && r.removed[h.id] }

// causeOf blames the latest event that has hit the host of either holder. It prefers the events
// before the second allocation, but a later restore can also bring back a former holder.
func (r *recovery) causeOf(older, newer holder) Cause {
	if older.networkID != newer.networkID && len(r.mishaps) > 0 {
		return sharedSubnet
	}

	cause := unexplained
	for _, event := range r.mishaps {
		hits := func(h holder) bool { return h.host == nil || slices.Contains(event.hosts, h.host) }
		if !hits(older) && !hits(newer) {
			continue
		}

		bringsBack := event.cause == restored && cause == unexplained
		if event.at.Before(r.firstSeen[newer]) || bringsBack {
			cause = event.cause
		}
	}
	return cause
}

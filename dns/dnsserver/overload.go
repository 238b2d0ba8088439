package dnsserver

import (
	"maps"
	"slices"
	"time"
)

const (
	overloadMemory = time.Minute // how long an overload is reported after the last refusal
	maxCulprits    = 64          // networks that are remembered for each quota
)

// An Overload reports that a network has asked for more than its share of a limit, so that the server has
// dropped some of its queries or closed some of its connections.
type Overload struct {
	// Network and Workload are the results of [Config.Tenant] for the client that used the most.
	Network, Workload string
	// Resource describes what is limited, such as "TCP connections". The text may change in any release.
	Resource string
}

// Overloads returns the overloads of the last minute, at most one for each network and resource.
func (s *Server) Overloads() []Overload {
	now := time.Now()
	return slices.Concat(
		s.waiting.overloads("queries that wait for upstream servers", now),
		s.early.overloads("queries that wait for the names of other hosts", now),
		s.conns.overloads("TCP connections", now),
		s.forward.streams.overloads("TCP connections to upstream servers", now),
	)
}

// A culprit is the workload that used the most slots of its network when a request was last refused or evicted.
type culprit struct {
	workload string
	when     time.Time
}

// blame records that a tenant has exceeded its share. The caller must hold q.mu.
func (q *quota) blame(t tenant, now time.Time) {
	_, known := q.culprits[t.network]
	if q.culprits == nil || !known && len(q.culprits) >= maxCulprits {
		q.culprits = map[string]culprit{} // networks that are still overloaded return with their next request
	}
	q.culprits[t.network] = culprit{t.workload, now}
}

func (q *quota) overloads(resource string, now time.Time) (list []Overload) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, network := range slices.Sorted(maps.Keys(q.culprits)) {
		if c := q.culprits[network]; now.Sub(c.when) < overloadMemory {
			list = append(list, Overload{Network: network, Workload: c.workload, Resource: resource})
		}
	}
	return list
}

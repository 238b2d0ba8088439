package dnsserver

import (
	"context"
	"sync"
	"time"
)

// A quota limits the number of concurrent queries or connections, each of which occupies one slot. When
// all slots are taken, a tenant that has less than its fair share takes a slot from the tenant that
// has the most. A quota is safe for concurrent use.
type quota struct {
	all int // the number of slots

	mu       sync.Mutex
	slots    fairSet[context.CancelFunc]
	culprits map[string]culprit // by network
}

// A grant is a slot that has been taken. Its value cancels the work that occupies the slot.
type grant = fairItem[context.CancelFunc]

// newQuota returns a quota whose slots one workload may use alone, as long as no other workload needs them.
func newQuota(all int) *quota { return &quota{all: all} }

// take reserves a slot, or returns nil if the tenant already has its share. If the slot is later given to
// another tenant, the quota calls cancel.
func (q *quota) take(t tenant, cancel context.CancelFunc) *grant {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.slots.root.weight >= q.all && !q.evictFor(t) {
		return nil
	}
	return q.slots.add(t, cancel, 1)
}

// evictFor frees a slot for a tenant, unless that would make the shares less equal. A slot moves only if
// its owner has at least two more than the tenant, because otherwise the two would take turns at
// canceling each other's work.
func (q *quota) evictFor(t tenant) (freed bool) {
	network, workload := q.slots.weights(t)
	victim := q.slots.victim()
	largest, _ := q.slots.weights(victim.owner())
	fairer := largest > network+1
	if !fairer && network > 0 { // the tenant's network has its share, so its workloads compete for that share
		victim = q.slots.victimIn(t.network)
		_, largest = q.slots.weights(victim.owner())
		fairer = largest > workload+1
	}
	q.blame(victim.owner(), time.Now())
	if fairer {
		q.slots.remove(victim)
		victim.value()
	}
	return fairer
}

// touch records that a slot is in active use. Its owner's other slots are evicted first.
func (q *quota) touch(g *grant) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.slots.touch(g)
}

// release frees a slot, unless it has been given to another tenant, which it reports.
func (q *quota) release(g *grant) (evicted bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.slots.remove(g)
}

package network

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// leaseLife ends the lease of a peer that has crashed. It covers an allocation in a full subnet.
	leaseLife = 10 * time.Second
	// maxLeases bounds the leases that a peer remembers. It grants further leases without a record.
	maxLeases = 4096
)

// A lease is the right to allocate the address of one service. Each peer allocates from its own ranges, so
// peers that start a service at the same moment would otherwise get different addresses. That is harmless,
// because a service can have several addresses, and so a peer that gets no response goes ahead.
type lease struct {
	to      peer.Name
	expires time.Time
}

// leases requests leases from other peers, and records the leases that this peer has granted.
type leases struct {
	cluster *cluster
	table   *serviceTable

	mu      sync.Mutex
	granted map[serviceKey]lease
}

type leaseRequest struct {
	Service string       `json:"service"`
	Subnet  netip.Prefix `json:"subnet"`
	Release bool         `json:"release,omitempty"` // the allocation has failed
}

// acquire asks for the lease of a service. The caller calls release if it then fails to allocate an address.
func (l *leases) acquire(ctx context.Context, k serviceKey) (release func(), granted bool) {
	for _, name := range l.arbiters(k) {
		if !l.cluster.hasRecord(name) || !l.cluster.responds(name) {
			continue
		}

		err := l.cluster.call(ctx, name, "lease", leaseRequest{k.name, k.subnet, false}, &granted)
		if err != nil {
			continue
		}
		return func() {
			_ = l.cluster.call(context.WithoutCancel(ctx), name, "lease", leaseRequest{k.name, k.subnet, true}, nil)
		}, granted
	}
	return func() {}, true
}

// arbiters returns the members in the order in which all peers ask them for the lease of a service. This is
// rendezvous hashing, so peers almost always agree on the first, even if their lists of members differ slightly.
func (l *leases) arbiters(k serviceKey) (names []peer.Name) {
	members := slices.Clone(l.cluster.bus.Members())
	weight := map[peer.Name]uint64{}
	for _, m := range members {
		hash := sha256.Sum256(fmt.Appendf(nil, "%s %s", k.name, m.Name))
		weight[m.Name] = binary.BigEndian.Uint64(hash[:])
	}
	slices.SortFunc(members, func(a, b gossip.Member) int { return cmp.Compare(weight[a.Name], weight[b.Name]) })

	for _, m := range leavesLast(members) {
		names = append(names, m.Name)
	}
	return names
}

// handleLease grants a lease, unless another peer has the lease or a member holds an address already.
func (l *leases) handleLease(_ context.Context, from peer.Name, request leaseRequest) (granted bool, err error) {
	k := keyOf(request.Service, request.Subnet)
	if err := k.check(); err != nil {
		return false, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if old := l.granted[k]; old.to != from && time.Now().Before(old.expires) {
		return false, nil
	}

	delete(l.granted, k)
	if request.Release || l.table.entry(k).heldByMember {
		return false, nil
	}
	if len(l.granted) < maxLeases {
		l.granted[k] = lease{from, time.Now().Add(leaseLife)}
	}
	return true, nil
}

// endHeld ends the leases of the changed services for which a member now holds an address.
func (l *leases) endHeld(changes []entryChange) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, c := range changes {
		if c.after.heldByMember {
			delete(l.granted, c.key)
		}
	}
}

// prune forgets the leases that have expired.
func (l *leases) prune() {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.granted, func(_ serviceKey, old lease) bool { return time.Now().After(old.expires) })
}

package network

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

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

type leaseRequest struct {
	Service string       `json:"service"`
	Subnet  netip.Prefix `json:"subnet"`
	Release bool         `json:"release,omitempty"` // the allocation has failed
}

// acquireLease asks for the lease of a service. The caller calls release if it then fails to allocate an address.
func (r *Registry) acquireLease(ctx context.Context, k serviceKey) (release func(), granted bool) {
	for _, name := range r.arbiters(k) {
		if !r.hasRecord(name) || !r.responds(name) {
			continue
		}
		if r.call(ctx, name, "lease", leaseRequest{k.name, k.subnet, false}, &granted) == nil { // release 0.5 lacks the method
			return func() {
				_ = r.call(context.WithoutCancel(ctx), name, "lease", leaseRequest{k.name, k.subnet, true}, nil)
			}, granted
		}
	}
	return func() {}, true
}

// arbiters returns the members in the order in which all peers ask them for the lease of a service. This is
// rendezvous hashing, so peers almost always agree on the first, even if their lists of members differ slightly.
func (r *Registry) arbiters(k serviceKey) (names []peer.Name) {
	weight := map[peer.Name]uint64{}
	for _, m := range r.cfg.Bus.Members() {
		hash := sha256.Sum256(fmt.Appendf(nil, "%s %s", k.name, m.Name))
		names, weight[m.Name] = append(names, m.Name), binary.BigEndian.Uint64(hash[:])
	}
	slices.SortFunc(names, func(a, b peer.Name) int { return cmp.Compare(weight[a], weight[b]) })
	return names
}

// handleLease grants a lease, unless another peer has the lease or a member holds an address already.
func (r *Registry) handleLease(_ context.Context, from peer.Name, request leaseRequest) (granted bool, err error) {
	k := keyOf(request.Service, request.Subnet)
	if err := k.check(); err != nil {
		return false, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.leases[k]; l.to != from && time.Now().Before(l.expires) {
		return false, nil
	}
	if delete(r.leases, k); request.Release || r.table().held[k] {
		return false, nil
	}
	if len(r.leases) < maxLeases {
		r.leases[k] = lease{from, time.Now().Add(leaseLife)}
	}
	return true, nil
}

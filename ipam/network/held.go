package network

import (
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/ipam"
)

const (
	// serviceOwner, the service's name, "@" and the ID of its named network form the owner under which the
	// allocator stores a virtual address. The weaver daemon leaves all owners with "weave:" alone.
	serviceOwner = "weave:service:"
	// keepUnused is how long a service without backends keeps its address, which clients may have cached.
	keepUnused = 24 * time.Hour
	// keepUnserved is how long a service keeps its address if it has never had a backend, usually because
	// the request for its first backend has failed.
	keepUnserved = time.Minute
	// wantedTime is how long after a call of ServiceAddr the address is kept for the backend that is to follow.
	wantedTime = 10 * time.Second
	// maxBatch keeps a request below the size limit of package rpc.
	maxBatch = 64
)

// heldAddr is the virtual IPv4 address of a service, which one peer holds in its allocator.
type heldAddr struct {
	Service string       `json:"service"`
	Addr    netip.Prefix `json:"addr"`
	Network string       `json:"network,omitempty"` // ID; empty in the default network
	// Expires is when the holder frees the address, in Unix milliseconds. It is zero while the service has
	// backends.
	Expires int64 `json:"expires,omitempty"`
}

func (h heldAddr) key() serviceKey  { return keyOf(h.Service, h.Addr) }
func (h heldAddr) owner() string    { return serviceOwner + h.Service + "@" + h.Network }
func (h heldAddr) isExpiring() bool { return h.Expires != 0 }
func (h heldAddr) invalid() bool    { return h.key().check() != nil || !h.Addr.Addr().Is4() }

// same reports whether two records differ at most in their expiry.
func (h heldAddr) same(other heldAddr) bool { return h.permanent() == other.permanent() }

func (h heldAddr) permanent() heldAddr { return heldAddr{h.Service, h.Addr, h.Network, 0} }

// heldBy returns the virtual addresses among some allocations, with the expiry times from a stored list.
func heldBy(owners []ipam.Owned, stored []heldAddr) (held []heldAddr) {
	expires := map[heldAddr]int64{}
	for _, h := range stored {
		expires[h.permanent()] = h.Expires
	}
	for _, o := range owners {
		if rest, ok := strings.CutPrefix(o.Owner, serviceOwner); ok {
			name, id, _ := strings.Cut(rest, "@")
			for _, addr := range o.Addrs {
				h := heldAddr{Service: name, Addr: addr, Network: id}
				h.Expires = expires[h]
				held = append(held, h)
			}
		}
	}
	return held
}

// unverifiedOwners lists the allocations that Owners omits because they date from before a long absence.
func unverifiedOwners(a *ipam.Allocator) (owners []ipam.Owned) {
	for owner, addrs := range a.Inspect().Unverified() {
		owners = append(owners, ipam.Owned{Owner: owner, Addrs: addrs})
	}
	return owners
}

// isOrphan reports whether the network of an address has been removed. If the network is merely
// unknown, its service keeps the address unless another network has the subnet.
func (c *catalog) isOrphan(h heldAddr) bool {
	table := c.table.Load()
	if _, exists := table.byID[h.Network]; exists || h.Network == "" {
		return false
	}

	_, taken := table.containing(h.Addr.Addr())
	return taken || c.store.isRemoved(h.Network)
}

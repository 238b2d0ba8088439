// Package inspect gives package network typed access to the state of an IPv4 allocator. Unlike
// Allocator.Status, it formats nothing, and computes only what the caller asks for.
package inspect

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/peer"
)

// An Allocator reads the state of an ipam.Allocator. It is safe for concurrent use.
type Allocator interface {
	// Universe returns the prefix from which all peers allocate.
	Universe() netip.Prefix
	// HasRing reports whether the allocator has a ring, and has not released its ranges.
	HasRing() bool
	// Ring returns a copy of the ring, which has no ranges before the peers have agreed on it.
	Ring() Ring
	// Unverified returns the allocations from before a long absence, by owner.
	Unverified() map[string][]netip.Prefix
	// StoreError returns the error of the last commit.
	StoreError() error
	// Durable reports whether the allocations outlive the process.
	Durable() bool
}

// A Ring says which peer owns each address.
type Ring struct {
	Ranges []Range     // in address order
	Seeds  []peer.Name // the peers among which the universe was first divided
	// Confirmed is false while the ring comes from the disk, and may be out of date.
	Confirmed bool
}

// A Range is a part of the ring that does not wrap around.
type Range struct {
	Start    netip.Addr
	Size     uint64
	Free     uint64 // as last reported by the owner
	Peer     peer.Name
	Nickname string
	// Reclaimed is set if the range was ever taken from an absent peer.
	Reclaimed bool
}

// A Carrier holds an Allocator. ipam.Allocator embeds a Carrier under an unexported name, so
// that it needs no exported method.
type Carrier struct{ allocator Allocator }

// Carry returns a Carrier for a.
func Carry(a Allocator) Carrier { return Carrier{a} }

func (c *Carrier) inspected() Allocator { return c.allocator }

// Of returns the Allocator for an *ipam.Allocator.
func Of(a interface{ inspected() Allocator }) Allocator { return a.inspected() }
